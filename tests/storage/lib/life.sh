# A seeded run of a site's ordinary life, with every feature on. Each step must have the same result for a protected VM
# and for its unprotected twin, and the disaster at the end must go as the verdict said.
#
# The VMs live on a1, their replicas on b1, and their volumes on $STORAGE. The caller provides the hosts, and:
#   NEIGHBOUR     a second host of site A, or nothing
#   EVENTS        the kinds of host events that it supports, and DISASTERS those of disasters
#   reboot_host, restart_lifeboat, restart_libvirt, cut_power, power_on, crowd, uncrowd: each takes a host
#   power_off HOST [VIRSH_COMMANDS], which runs those once the shutdown has begun
#   set_link_rate RATE, and serve_volumes
# shellcheck disable=SC2034,SC2154 # The caller and twin-steps.sh share these variables.

. "${lib:?}/twin-steps.sh"
. "$lib/survival.sh"

VOLUME_KINDS=(backup save reboot stop ${NEIGHBOUR:+migrate migrate migrate})
STORE=/var/lib/libvirt/storage
# Steps get a VM by its UUID, which is also part of the names of its files.
KEPT_FILE=00000000-0000-4000-8000-000000000001 TWIN_FILE=00000000-0000-4000-8000-000000000002
KEPT_VOLUME=00000000-0000-4000-8000-000000000003 TWIN_VOLUME=00000000-0000-4000-8000-000000000004
TEMPLATE=00000000-0000-4000-8000-000000000005
# shellcheck disable=SC2016 # No shell may expand it.
declare -A NAME=([$KEPT_FILE]='R&D $(db)' [$TWIN_FILE]='R&D $(twin)' [$KEPT_VOLUME]="Zoë's wiki" [$TWIN_VOLUME]="Zoë's twin"
    [$TEMPLATE]='gold <1>')
declare -A PORT=([$KEPT_VOLUME]=10809 [$TWIN_VOLUME]=10810)
SITE_A=A SITE_B=B
here=a1 volume_host=a1 away='' crowded='' is_slow=false

is_on() { [[ $(admin domstate "$1") == running ]]; }
host_of() { if [[ -v PORT[$1] ]]; then echo "$volume_host"; else echo a1; fi; } # VM
twin_of() { if [[ $1 == "$KEPT_FILE" ]]; then echo "$TWIN_FILE"; else echo "$TWIN_VOLUME"; fi; }
note() { echo "$1" >>"$EFFECTS"; }

# A failure shows in the disks, which are compared after each step.
guest_io() { # HOST VM DISK_NUMBER COMMAND...
    local command script
    script=$(for command in "${@:4}"; do guest_commands "$2" "$3" "$command"; done)
    virsh_at "$1" "${script//$'\n'/;}" >/dev/null
}

define_vm() { # UUID DEVICE_XML
    virsh_at a1 define /dev/stdin <<XML
<domain type='qemu'><name>$(jq -rn --arg text "${NAME[$1]}" '$text | @html')</name><uuid>$1</uuid><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc-i440fx-7.2'>hvm</type></os><features><acpi/></features>
<devices><controller type='usb' model='none'/><memballoon model='none'/>$2</devices></domain>
XML
    virsh_at a1 metadata "$1" urn:lifeboat:domain:1 --key lifeboat --config --set "<policy accept-loss='snapshots checkpoints'/>"
}

file_disk() { # FILE
    echo "<disk type='file' device='disk'><driver type='qcow2' discard='unmap'/><source file='$1'/><target dev='vda' bus='virtio'/></disk>"
}

build_site() {
    local vm
    on a1 sh -c "qemu-img create -q -f qcow2 $IMAGES/gold.qcow2 8M && qemu-io -c 'write -q -P 1 0 3M' $IMAGES/gold.qcow2"
    define_vm $TEMPLATE "$(file_disk "$IMAGES/gold.qcow2")"
    for vm in $KEPT_FILE $TWIN_FILE; do
        on a1 qemu-img create -q -f qcow2 -F qcow2 -b "$IMAGES/gold.qcow2" "$IMAGES/$vm.qcow2"
        define_vm "$vm" "$(file_disk "$IMAGES/$vm.qcow2")<controller type='scsi' model='virtio-scsi'/>
            <disk type='file' device='cdrom'><target dev='hdc' bus='ide'/></disk>
            <tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>"
    done
    on "$STORAGE" sh -c "mkdir -p $STORE && cd $STORE && truncate -s 8M ${!PORT[*]} && sync"
    serve_volumes
    for vm in "${!PORT[@]}"; do
        define_vm "$vm" "<disk type='network' device='disk'><driver type='raw' cache='none' discard='unmap'/>
            <source protocol='nbd' name='data'><host name='$(address "$STORAGE")' port='${PORT[$vm]}'/></source>
            <target dev='vda' bus='virtio'/></disk>"
    done
    for vm in $KEPT_FILE $TWIN_FILE "${!PORT[@]}"; do virsh_at a1 start "$vm"; done
}

protect_site() {
    local vm
    lifeboat config set site.$SITE_A.storage.evacuate=all
    for vm in $KEPT_FILE $KEPT_VOLUME $TEMPLATE; do
        eventually says a1 vms "any(.[]; .id == \"$vm\")"
        lifeboat protect "$vm" --to $SITE_B --every 5s --keep-recent 3 --keep-daily 1 --wait
    done
    for vm in $KEPT_FILE $KEPT_VOLUME; do eventually lifeboat failover enable "$vm" --max-data-loss 2m --yes; done
}

images_of() { # HOST VM
    virsh_at "$1" dumpxml "$2" --xpath "//disk[@device='disk']/source/@file" | cut -d'"' -f2 | grep . ||
        echo "nbd://$(address "$STORAGE"):${PORT[$2]}/data"
}

data_of() { # HOST VM
    local here=$1 file
    if is_on "$2"; then guest_io "$1" "$2" 0 flush; fi
    for file in $(images_of "$1" "$2"); do contents "$1" "$file"; done
}

# Removing a bitmap takes a checkpoint for an instant. One that stays is a difference.
describe() { # VM
    local host
    host=$(host_of "$1")
    virsh_at "$host" "domstate $1; snapshot-list $1 --name; checkpoint-list $1 --name" | sed "s/$1/VM/"
    virsh_at "$host" domblklist "$1" | awk '{ print $1, $2 }' | sed "s/$1/VM/"
    data_of "$host" "$1"
}

are_alike() { diff <(describe "$(twin_of "$1")") <(describe "$1"); } # VM

# As backup scripts do it, but the template stays as it is.
do_commit() {
    has_no_snapshots "$1" || return
    if [[ $(images_of "$here" "$1" | head -n 1) == *.t[0-9]* ]]; then
        admin blockcommit "$1" vda --active --shallow --pivot
    else
        admin snapshot-create-as "$1" "t$step" --disk-only --no-metadata
    fi
}

# QEMU ignores a discard during any backup job, so only a write says what the range holds afterwards.
do_trim() { is_on "$1" && guest_io "$here" "$1" 0 "discard -q $((number % 6))M 2M" "write -q -z -u $((number % 6))M 2M"; }

do_migrate() {
    is_on "$1" || return
    on "$here" virsh -q -c qemu:///system migrate "$1" "qemu+tcp://$(other_host)/system" --live --persistent --undefinesource
}
other_host() { if [[ $volume_host == a1 ]]; then echo "$NEIGHBOUR"; else echo a1; fi; }

# libvirt lets most calls wait for a round's backup job, but refuses block jobs and resizes during it. Such a call is repeated.
admin() {
    local status deadline=$((SECONDS + 10 * ${SLOWDOWN:-1}))
    while :; do
        status=0
        virsh_at "$here" "$@" 2>"$WORK/errors" || status=$?
        ((status && SECONDS < deadline)) || break
        grep -qE 'active block job|block device is in use|is used as backing hd' "$WORK/errors" || break
        note "repeated_$1"
        sleep 0.2
    done
    cat "$WORK/errors" >&2
    return $status
}

administer() { # KIND VM
    local control=0 status=0 here began twin_s
    here=$(host_of "$2") began=$SECONDS
    "do_$1" "$(twin_of "$2")" || control=$?
    twin_s=$((SECONDS - began)) began=$SECONDS
    "do_$1" "$2" || status=$?
    expect_equal "exit code of $1" $status $control
    expect_below "seconds that $1 has waited" $((SECONDS - began - twin_s)) $((10 * ${SLOWDOWN:-1} + 1))
    ((status)) || note "$1"
    [[ $1 != migrate || $status != 0 ]] || volume_host=$(other_host)
}

end_repair() {
    [[ -n $away ]] || return 0
    power_on "$away"
    away=''
    await_cluster
}

# After a boot, a protected VM waits for the hosts that could have recovered it. So no host is off meanwhile.
event_reboot() {
    local host=${HOSTS[RANDOM % ${#HOSTS[@]}]} vm
    local -a running=()
    [[ -n $NEIGHBOUR ]] || host=a1
    end_repair
    for vm in $TWIN_FILE $TWIN_VOLUME; do
        if [[ $(host_of "$vm") == "$host" ]] && here=$host is_on "$vm"; then running+=("$vm"); fi
    done
    reboot_host "$host"
    await_cluster
    for vm in "${running[@]}"; do virsh_at "$host" start "$vm"; done
}

any_host() { printf '%s\n' "${HOSTS[@]}" | grep -vx "${away:-none}" | sed -n "$((number % 2 + 1))p"; }
event_upgrade_lifeboat() { restart_lifeboat "$(any_host)"; }
event_upgrade_libvirt() { restart_libvirt "$(any_host)"; }

event_repair() {
    if [[ -n $away ]]; then
        end_repair
    else
        away=b1
        [[ $volume_host != a1 ]] || ((RANDOM % 2)) || away=$NEIGHBOUR
        [[ $crowded != "$away" ]] || event_full_disk
        power_off "$away"
    fi
}

event_slow_link() {
    if $is_slow; then is_slow=false && set_link_rate 400mbit; else is_slow=true && set_link_rate 1mbit; fi
}

event_full_disk() {
    if [[ -n $crowded ]]; then
        uncrowd "$crowded"
        crowded=''
    else
        crowded=$(any_host)
        crowd "$crowded"
    fi
}

heal() {
    end_repair
    ! $is_slow || event_slow_link
    [[ -z $crowded ]] || event_full_disk
}

# The replica gets the disks as they are, and its earlier points can be read.
check_replica() { # VM
    local host file
    local -a points
    host=$(host_of "$1")
    data_of "$host" "$1" | sort >"$WORK/disks"
    eventually lifeboat_at "$host" protect "$1" --wait
    mapfile -t points < <(points_at b1 "$1")
    eventually lifeboat_at b1 export "$1" --json
    for file in $(jq -r '.files[]' "$WORK/polled"); do contents b1 "$file" && on b1 rm "$file"; done | sort | diff "$WORK/disks" -
    eventually point_contents b1 "$1" "$(points_at b1 "$1" | head -n 1)"
    ((${#points[@]} < 2)) || note earlier_point
}

take_step() {
    local one vm=$KEPT_FILE kind=${KINDS[RANDOM % ${#KINDS[@]}]}
    if ((RANDOM % 3 == 0)); then vm=$KEPT_VOLUME kind=${VOLUME_KINDS[RANDOM % ${#VOLUME_KINDS[@]}]}; fi
    here=$(host_of "$vm") is_on "$vm" || ((RANDOM % 3 == 0)) || kind=start
    [[ $kind != migrate || $away != "$(other_host)" ]] || kind=backup
    ((RANDOM % 4)) || kind=event_${EVENTS[RANDOM % ${#EVENTS[@]}]}
    kind=${FORCED[$step]:-$kind}
    echo "== $(date +%T) seed $SEED, step $step: $kind of ${NAME[$vm]}"
    administer write "$vm"
    if [[ $kind == event_* ]]; then
        "$kind"
        note "$kind"
        for one in $KEPT_FILE $KEPT_VOLUME; do eventually are_alike "$one"; done
    else
        administer "$kind" "$vm"
        eventually are_alike "$vm"
    fi
    if ((RANDOM % 5 == 0)) && [[ -z $away$crowded ]] && ! $is_slow; then check_replica "$vm"; fi
}

promised() { jq -r --arg vm "${NAME[$1]}" ".vms[] | select(.name == \$vm).site_loss.$2" "$WORK/verdict-b1.json"; } # VM KEY
is_promised() {
    local vm
    judge b1 || true
    for vm in $KEPT_FILE $KEPT_VOLUME $TEMPLATE; do expect_equal "the verdict on ${NAME[$vm]}" "$(promised "$vm" outcome)" recovers; done
}
state_of() { { lifeboat_at b1 failover --json || true; } | jq -r ".vms[] | select(.id == \"$1\").state"; } # VM
is_armed() { [[ $(state_of "$1") == armed ]]; }
is_unarmed() { [[ $(state_of "$1") == unarmed ]]; }
has_state() { expect_equal "state of ${NAME[$1]}" "$(virsh_at b1 domstate "$1")" "$2"; }   # VM STATE

# A site that was healthy loses nothing that had reached its replicas, and after a shutdown or an evacuation nothing at all.
# Each VM that was armed boots without a command.
end_in_disaster() {
    local disaster=${DISASTERS[RANDOM % ${#DISASTERS[@]}]} is_healthy=true vm host judged
    local last_write='write -q -P 254 1M 64k'
    local -A state data writes armed
    [[ $disaster != site_loss ]] || ((RANDOM % 2)) || is_healthy=false
    echo "== $(date +%T) seed $SEED: $disaster; healthy: $is_healthy"
    if $is_healthy; then heal; else end_repair; fi
    here=a1 is_on $KEPT_FILE || administer start $KEPT_FILE
    for vm in $KEPT_FILE $KEPT_VOLUME; do
        host=$(host_of "$vm")
        state[$vm]=$(virsh_at "$host" domstate "$vm")
        if $is_healthy; then
            eventually lifeboat_at "$host" protect "$vm" --wait
            [[ ${state[$vm]} != running ]] || eventually is_armed "$vm"
        fi
        [[ ${state[$vm]} == running ]] || eventually is_unarmed "$vm"
    done
    if $is_healthy; then eventually is_promised; else judge b1 || true; fi
    judged=$SECONDS
    for vm in $KEPT_FILE $KEPT_VOLUME; do
        host=$(host_of "$vm")
        if [[ $disaster != site_loss && ${state[$vm]} == running ]]; then
            guest_io "$host" "$(twin_of "$vm")" 0 "$last_write"
            writes[$host]+=$(guest_commands "$vm" 0 "$last_write")$'\n'
            [[ $disaster == power_off ]] || guest_io "$host" "$vm" 0 "$last_write"
        fi
        data[$vm]=$(data_of "$host" "$(twin_of "$vm")")
        if $is_healthy && [[ ${state[$vm]} == running ]] || is_armed "$vm"; then armed[$vm]=yes; fi
    done
    case $disaster in
        evacuation) lifeboat evacuate --from $SITE_A --to $SITE_B --vm $KEPT_FILE --vm $KEPT_VOLUME --vm $TEMPLATE --yes ;;
        power_off) for host in a1 $NEIGHBOUR; do power_off "$host" "${writes[$host]:-}"; done ;;
    esac
    cut_power a1 ${NEIGHBOUR:+"$NEIGHBOUR"} "$STORAGE"
    eventually misses b1 a1
    for vm in "${!armed[@]}"; do
        eventually has_state "$vm" running
        [[ $disaster == evacuation ]] || note failed_over
    done
    eventually says b1 failover 'all(.vms[]; .state != "recovering")'
    recover_at b1 --from $SITE_A || true
    for vm in $KEPT_FILE $KEPT_VOLUME $TEMPLATE; do
        [[ $(promised "$vm" outcome) == recovers ]] || continue
        eventually has_state "$vm" "${state[$vm]:-shut off}"
        if $is_healthy && [[ $vm != "$TEMPLATE" ]]; then
            expect_equal "data of ${NAME[$vm]}" "$(data_of b1 "$vm")" "${data[$vm]}"
        fi
        expect_json recover "all(.vms[] | select(.id == \"$vm\" and .outcome == \"recovered\");
            (.data_age_s // 0) <= $(promised "$vm" data_loss_s) + $((SECONDS - judged)) + 1)"
        note recovered
    done
    [[ $(promised $KEPT_FILE outcome) != recovers ]] || on b1 test -s "/var/lib/libvirt/swtpm/$KEPT_FILE/tpm2/tpm2-00.permall"
    note "$disaster"
}

live() {
    for ((step = 1; step <= STEPS; step++)); do
        RANDOM=$(cksum <<<"$SEED $step" | cut -d' ' -f1)
        number=$RANDOM
        take_step
    done
    number=$RANDOM
    end_in_disaster
    sort "$EFFECTS" | uniq -c | xargs
}
