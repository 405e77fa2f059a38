# The steps of cases/random-owners.sh. `can_KIND` says whether a step applies, and `do_KIND` takes it.
# Both get HOST OTHER_HOST VM THIRD_HOST. Lifeboat may refuse a command, unless the step says otherwise.

# KIND:WEIGHT. Some kinds seldom apply, so a weight counts four times until the episode has drawn its kind.
KINDS=(power_cut:4 power_on:4 reboot:2 partition:2 reconnect:2 evacuate:2 cut_migration:2 restart:3 virsh_migrate:2
    recover:8 recover_again:8 cut_recovery:4 unfence:6 unfence_former:6 remove:2 rejoin:6 drill:3 replace:4 restore:2 set:2
    restore_all:3 remove_kept:12)

# isolated[HOST]: no packet reaches it.
# excluded[HOST/VM]: the operator has confirmed not to recover or unfence the VM there.
# home[VM], standbys[VM]: where it ran and who could recover it when the faults last healed, unless that may have changed.
# interrupted[VM]: the host and the recovery point of a `recover --replace` that has failed.
# migrated_to[VM]: where `virsh migrate` has last taken it. $WORK/VM.xml is its definition.
# migrated_from[HOST/VM]: `virsh migrate` has undefined it there.
declare -A drawn=() migrated_to=() migrated_from=() interrupted=() isolated=() excluded=() home=() standbys=()
# The host that is removed now, and whether any was since the faults last healed.
removed='' had_removal=''

took_effect() { echo "$1" >>"${EFFECTS:?}"; }
has_taken_effect() { grep -qx "$1" "$EFFECTS"; }
site_of() { tr abc ABC <<<"${1:0:1}"; }
is_usable() { has_power "$1" && [[ $1 != "$removed" ]]; }
in_contact() { is_usable "$1" && is_usable "$2" && [[ $1 == "$2" || -z ${isolated[$1]:-}${isolated[$2]:-} ]]; }
pause_up_to() { sleep "$((RANDOM % $1))e-3"; } # MILLISECONDS

# Like `eventually`, for what need not happen.
within() { # SECONDS COMMAND...
    local deadline=$((SECONDS + $1))
    until ("${@:2}") >"$WORK/polled" 2>&1; do
        ((SECONDS < deadline)) || { sed 's/^FAILED[^:]*/not yet/' "$WORK/polled" && return 1; }
        sleep 0.3
    done
}

# A confined host refuses a site that has no part in the VM. The operator then goes to the site that it names.
operate() { # HOST ARGUMENTS...
    local output status=0
    echo "$1# lifeboat ${*:2}"
    output=$(lifeboat_at "$@" 2>&1) || status=$?
    echo "$output"
    [[ $status != 0 && $output =~ 'run the command at site '([ABC]) ]] || return "$status"
    echo "${BASH_REMATCH[1],}1# lifeboat ${*:2}"
    lifeboat_at "${BASH_REMATCH[1],}1" "${@:2}"
}

random_step() { # LABEL
    local entry kind order vm host other third weight i
    local -a choices pool=()
    for entry in "${KINDS[@]}"; do
        kind=${entry%:*} choices=()
        for order in 'a1 b1 c1' 'a1 c1 b1' 'b1 a1 c1' 'b1 c1 a1' 'c1 a1 b1' 'c1 b1 a1'; do
            read -r host other third <<<"$order"
            for vm in "${VMS[@]}"; do
                if "can_$kind" "$host" "$other" "$vm" "$third"; then choices+=("$kind $host $other $vm $third"); fi
            done
        done
        ((${#choices[@]})) || continue
        weight=${entry#*:}
        [[ -n ${drawn[$kind]:-} ]] || weight=$((weight * 4))
        for ((i = 0; i < weight; i++)); do pool+=("${choices[RANDOM % ${#choices[@]}]}"); done
    done
    read -r kind host other vm third <<<"${pool[RANDOM % ${#pool[@]}]}"
    drawn[$kind]=yes
    echo "== $(date +%T) $1: $kind $host $other $vm"
    "do_$kind" "$host" "$other" "$vm" "$third"
}

# Faults

answers() { says "$1" status .carrier_up; }
power_on() {
    local host
    # The operator has confirmed that the host stays off until each recovery has ended.
    for host in "${HOSTS[@]}"; do ! has_power "$host" || cancel_recoveries "$host"; done
    # Sockets that could not close during a partition keep the host's former network interface alive.
    nsenter --target "$(<"$LIFEBOAT_LAB_DIR/wan-pid")" --net ip link delete "h-$1" 2>/dev/null || true
    boot_host "$1"
    eventually answers "$1"
    cancel_recoveries "$1"
}

cancel_recoveries() { # HOST
    local id active=".operations[] | select(.host == \"$1\" and .kind == \"recover\" and .state == \"active\") | .id"
    for id in $(lifeboat_at "$1" status --json | jq -r "$active" || true); do
        lifeboat_at "$1" cancel "$id" >/dev/null || true
    done
}

can_power_cut() { has_power "$1" && has_power "$2"; }
do_power_cut() {
    expect_single_instances
    lab power-cut "$1"
    took_effect power_cut
}

can_power_on() { ! has_power "$1"; }
do_power_on() {
    power_on "$1"
    pause_up_to 3000
    took_effect power_on
}

can_reboot() { has_power "$1"; }
do_reboot() {
    expect_single_instances
    lab power-cut "$1"
    power_on "$1"
    pause_up_to 3000
    took_effect reboot
}

# Waits for a random time, or until a host defines the VM: few random times would fall between that and its start.
await_cut() { # HOST VM MILLISECONDS
    local deadline=$((SECONDS + 20))
    if ((RANDOM % 3)); then
        until is_defined "$1" "$2" || ((SECONDS > deadline)); do sleep 0.02; done
        pause_up_to 300
    else
        pause_up_to "$3"
    fi
}

can_partition() { [[ -z ${isolated[$1]:-} ]] && ((${#isolated[@]} < 2)); }
do_partition() {
    lab wan cut --to "$(site_of "$1")"
    isolated[$1]=yes
    took_effect partition
}

can_reconnect() { ((${#isolated[@]})); }
do_reconnect() {
    lab wan heal
    isolated=()
    pause_up_to 3000
    took_effect reconnect
}

# Migrations from HOST to OTHER_HOST

has_moved() { ! has_copy "$1" "$3" && [[ $(state "$2" "$3") == running ]]; }
order_move() {
    within 10 lists "$1" "$3" "$1" && lifeboat_at "$1" evacuate --from "$1" --to "$(site_of "$2")" --vm "$3" --yes --detach "${@:5}"
}
start_moving() { order_move "$@" && within 20 is_active "$2" "$3"; }

cancel_evacuations() { # HOST
    local id
    for id in $(lifeboat_at "$1" status --json | jq -r '.evacuations[] | select(.state != "cancelled") | .id' || true); do
        lifeboat_at "$1" cancel "$id" >/dev/null || true
    done
}

can_evacuate() { in_contact "$1" "$2" && is_active "$1" "$3" && ! is_active_elsewhere "$1" "$3"; }
do_evacuate() {
    home[$3]=''
    if start_moving "$@" && within 30 has_moved "$@"; then took_effect evacuate; else operate "$1" report || true; fi
    cancel_evacuations "$1"
}

can_cut_migration() { can_evacuate "$@"; }
do_cut_migration() {
    local victim=$1 survivor=$2
    ((RANDOM % 3)) || victim=$2 survivor=$1
    # A longer round trip widens each phase of the handover.
    lab wan set --rtt 200ms
    if start_moving "$@"; then await_cut "$2" "$3" 3000; else operate "$1" report || true; fi
    if has_copy "$1" "$3" && is_active "$2" "$3"; then took_effect cut_migration; fi
    lab power-cut "$victim"
    echo "$(date +%T.%N) $victim lost power"
    lab wan set --rtt 10ms
    if ((RANDOM % 3)) && may_recover "$survivor" "$victim" "$3" "$4"; then do_recover "$survivor" "$victim" "$3" "$4"; fi
    home[$3]=''
    cancel_evacuations "$survivor"
}

# These guests ignore the power button, so the deadline ends them. One end may lose power meanwhile.
can_restart() { can_evacuate "$@"; }
do_restart() {
    local victim=$1 survivor=$2
    ((RANDOM % 2)) || victim=$2 survivor=$1
    home[$3]=''
    if order_move "$@" --restart always --deadline 18s && within 20 expect_state "$1" "$3" 'shut off'; then
        took_effect restart
        if ((RANDOM % 3)); then
            await_cut "$2" "$3" 2000
            lab power-cut "$victim"
        else
            within 30 has_moved "$@" || true
        fi
    fi
    cancel_evacuations "$survivor"
}

has_plain_disk() { [[ $(active_disk "$1" "$2") == */$2.qcow2 ]]; } # HOST VM

can_virsh_migrate() { can_evacuate "$@" && ! has_copy "$2" "$3"; }
do_virsh_migrate() {
    local disk=$IMAGES/$3.qcow2 unused=$2
    local -a flags=(--live --persistent --undefinesource)
    within 10 has_plain_disk "$1" "$3" || return 0
    home[$3]=''
    if [[ $3 != shared ]]; then
        flags+=(--copy-storage-all)
        # libvirt would overwrite a disk that was kept there.
        if on "$2" test -e "$disk"; then on "$2" mv --backup=numbered "$disk" "$disk.saved"; fi
        virsh_at "$2" pool-refresh default || true
    fi
    virsh_at "$1" dumpxml --inactive "$3" >"$WORK/$3.xml"
    if on "$1" timeout "$PATIENCE" virsh -q migrate "$3" "qemu+tcp://$2/system" "${flags[@]}"; then
        virsh_at "$2" autostart "$3"
        # shellcheck disable=SC2034 # random-healing.sh reads these.
        unused=$1 migrated_to[$3]=$2 migrated_from[$1/$3]=yes
        took_effect virsh_migrate
    fi
    has_copy "$unused" "$3" || on "$unused" rm -f "$disk"
}

# Recoveries at HOST from OTHER_HOST

is_silent() { is_usable "$2" && ! in_contact "$1" "$2"; } # AT HOST

may_recover() {
    is_usable "$1" && ! has_power "$2" && has_copy "$2" "$3" && [[ -z ${excluded[$1/$3]:-} ]] &&
        ! { in_contact "$1" "$4" && [[ -n ${excluded[$4/$3]:-} ]]; }
}

can_recover() { may_recover "$@" && ! is_active_elsewhere "$2" "$3"; }

# The VM runs on another host, and Lifeboat has to notice that.
can_recover_again() { may_recover "$@" && is_active_elsewhere "$2" "$3"; }
do_recover_again() {
    do_recover "$@"
    took_effect recover_again
}

# Sets `recovery` to the command, with every confirmation that is true.
prepare_recovery() {
    recovery=(recover "$3" --source-is-off --from "$2")
    if ! has_power "$4"; then
        recovery+=(--from "$4")
    elif is_silent "$1" "$4" && ! has_copy "$4" "$3"; then
        recovery+=(--without "$4")
        excluded[$4/$3]=yes
    fi
    runs "$3" || allow_older_disk "$3"
    eventually knows_contacts "$1" "$2" "$4"
}

knows_contacts() { # AT HOST...
    local host expected
    for host in "${@:2}"; do
        if [[ $host == "$removed" ]] || is_silent "$1" "$host"; then continue; fi
        expected='.state != "alive" and .state != "suspected"'
        ! has_power "$host" || expected='.state == "alive"'
        says "$1" status "all(.hosts[] | select(.name == \"$host\"); $expected)"
    done
}

must_recover() {
    local host
    [[ ${home[$3]:-} == "$2" ]] || return 1
    for host in ${standbys[$3]}; do
        if in_contact "$1" "$host"; then return 0; fi
    done
    return 1
}

# Each host that may take part misses the lost one, hears the other, and has no earlier recovery in progress.
await_recovery_hosts() {
    local host
    local -a involved=("$1")
    ! in_contact "$1" "$4" || involved+=("$4")
    await_contact "${involved[@]}"
    for host in "${involved[@]}"; do
        eventually knows_contacts "$host" "$2"
        eventually says "$host" status 'all(.operations[]; .kind != "recover" or (.state | test("active|cancelling") | not))'
    done
}

# A VM that was last seen shut off is only defined.
recover_and_start() {
    local host
    operate "$1" "${recovery[@]}" || runs "$3" || return 1
    for host in "$1" "$4"; do
        if ! runs "$3" && in_contact "$1" "$host" && has_copy "$host" "$3"; then virsh_at "$host" start "$3" || true; fi
    done
    runs "$3"
}

do_recover() {
    local before
    prepare_recovery "$@"
    before=$(runners "$3")
    if must_recover "$@"; then
        await_recovery_hosts "$@"
        recover_and_start "$@" || fail "$3 was not recovered"
        [[ -n $before ]] || took_effect required_recovery
    else
        recover_and_start "$@" || true
    fi
    if [[ -z $before ]] && runs "$3"; then took_effect recover; fi
    if has_copy "$1" "$3" || has_copy "$4" "$3"; then home[$3]=''; fi
}

can_cut_recovery() { can_recover "$@"; }
do_cut_recovery() {
    local target command
    prepare_recovery "$@"
    target=$(lifeboat_at "$1" "${recovery[@]/--source-is-off/--dry-run}" --json 2>/dev/null |
        jq -r '.vms[] | select(.outcome == "planned") | .to' || true)
    home[$3]=''
    lab wan set --rtt 200ms
    (operate "${target:-$1}" "${recovery[@]}" || exit) &
    command=$!
    if [[ -n $target ]]; then await_cut "$target" "$3" 2000; fi
    lab power-cut "${target:-$1}"
    echo "$(date +%T.%N) ${target:-$1} lost power"
    if ! wait "$command" && [[ -n $target ]]; then took_effect cut_recovery; fi
    lab wan set --rtt 10ms
}

# A copy on a reachable host could start at any moment, so the operator could not confirm that it does not run.
can_unfence() {
    local host
    is_usable "$1" && has_copy "$1" "$3" && ! is_active_elsewhere '' "$3" && [[ -z ${excluded[$1/$3]:-} ]] || return 1
    for host in "$2" "$4"; do
        if in_contact "$1" "$host" && has_copy "$host" "$3"; then return 1; fi
    done
}
do_unfence() {
    if virsh_at "$1" start "$3" || runs "$3"; then return 0; fi
    home[$3]=''
    allow_older_disk "$3"
    operate "$1" unfence "$3" --yes || return 0
    start_unless_running "$1" "$3"
    took_effect unfence
}

# The new owner loses power, and the VM is unfenced on the former one. It runs once, but may have two owners.
can_unfence_former() { ! has_power "$1" && [[ $1 != "$removed" ]] && has_copy "$1" "$3" && is_active "$2" "$3"; }
do_unfence_former() {
    do_power_cut "$2"
    if can_partition "$1"; then do_partition "$1"; fi
    power_on "$1"
    can_unfence "$@" || return 0
    do_unfence "$@"
    if runs "$3"; then took_effect unfence_former; fi
}

# These guests cannot boot, so the test fails. The copy stays, for the next steps to meet.
can_drill() { in_contact "$1" "$2" && [[ $3 != shared ]]; }
do_drill() {
    operate "$1" recover --test "$3" --keep --at "$(any_point "$1" "$3")" || true
    if runs "lifeboat-test-$3"; then took_effect drill; fi
}

any_point() { # AT VM
    local -a all
    mapfile -t all < <(points_of "$@" | grep . || echo 1s)
    echo "${all[${step:?} % ${#all[@]}]}"
}

# Recovers a VM that runs on HOST. Any host may lose power meanwhile.
can_replace() { can_evacuate "$@" && in_contact "$1" "$4" && [[ $3 != shared && -z ${excluded[$2/$3]:-}${excluded[$4/$3]:-} ]]; }
do_replace() {
    local command point
    point=$(any_point "$2" "$3")
    home[$3]=''
    allow_older_disk "$3"
    (operate "$2" recover "$3" --replace --yes --at "$point" || exit) &
    command=$!
    if ((RANDOM % 2)); then
        pause_up_to 3000
        lab power-cut "${HOSTS[RANDOM % 3]}"
    fi
    # shellcheck disable=SC2034 # random-healing.sh reads it.
    if wait "$command"; then took_effect replace; else interrupted[$3]="$2 $point"; fi
}

can_restore() { in_contact "$1" "$2" && in_contact "$1" "$4"; }
do_restore() {
    home=()
    if PATIENCE=30 operate "$1" restore --yes; then took_effect restore; fi
    cancel_evacuations "$1"
}

# Runs a command at HOST, during which any host may lose power. Returns its exit code.
operate_with_cut() { # HOST MILLISECONDS ARGUMENTS...
    local command
    (PATIENCE=30 operate "$1" "${@:3}" || exit) &
    command=$!
    if ((RANDOM % 2)); then
        pause_up_to "$2"
        lab power-cut "${HOSTS[RANDOM % 3]}"
    fi
    wait "$command"
}

can_restore_all() { can_restore "$@"; }
do_restore_all() {
    local host
    home=()
    if operate_with_cut "$1" 3000 restore --all --yes; then took_effect restore_all; fi
    for host in "${HOSTS[@]}"; do ! is_usable "$host" || cancel_evacuations "$host"; done
}

# The operator gives up the writes of earlier instances. Each VM must still have its own.
can_remove_kept() { can_restore "$@" && compgen -G "$(host_path "$1" "$IMAGES")/$3.*.lifeboat-kept-*" >/dev/null; }
do_remove_kept() {
    cp "$WORK/$3.current" "$WORK/$3.flushed"
    if operate_with_cut "$2" 500 kept --remove --yes "$3"; then took_effect remove_kept; fi
}

# A change that the command has confirmed survives a power cut.
can_set() { is_usable "$1"; }
do_set() {
    local value=$((100 + ${step:?}))Mbit/s command
    (operate "$1" config set "replication.ceiling=$value" || exit) &
    command=$!
    pause_up_to 2000
    do_reboot "$1"
    wait "$command" || return 0
    expect_output "$value" lifeboat_at "$1" config show
    took_effect set
}

# Membership: HOST removes or invites OTHER_HOST

can_remove() { [[ -z $removed ]] && has_power "$1" && ! has_power "$2"; }
do_remove() {
    local vm
    operate "$1" remove "$2" --yes || true
    if (says "$1" status "any(.hosts[]; .name == \"$2\")") 2>/dev/null; then return 0; fi
    # shellcheck disable=SC2034 # random-healing.sh reads it.
    removed=$2 had_removal=yes
    for vm in "${VMS[@]}"; do standbys[$vm]=${standbys[$vm]/$2/}; done
    took_effect remove
}

can_rejoin() { [[ $2 == "$removed" ]] && has_power "$2" && in_contact "$1" "$4" && ((${#isolated[@]} == 0)); }
do_rejoin() {
    eventually says "$1" status "all(.hosts[]; .name != \"$2\")"
    stop_daemon "$2"
    on "$2" rm /etc/lifeboat/{lifeboat.toml,node.key}
    join_host "$2" "$1"
    await_cluster
    removed='' home=()
    took_effect rejoin
}
