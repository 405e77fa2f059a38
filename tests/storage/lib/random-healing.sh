# Ends the faults of cases/random-owners.sh. With the runbook's commands alone, every VM must then run on one host,
# have its writes, and be recoverable again.
# shellcheck disable=SC2034 # random-steps.sh reads these variables.

next_host() { tr abc bca <<<"$1"; }

heal() {
    local host vm
    echo "== $(date +%T) the faults heal"
    lab wan heal
    isolated=()
    for host in "${HOSTS[@]}"; do has_power "$host" || power_on "$host"; done
    expect_guarantee
    [[ -z $removed ]] || do_rejoin "$(next_host "$removed")" "$removed"
    await_cluster
    eventually have_equal_settings
    for host in "${HOSTS[@]}"; do cancel_evacuations "$host"; done
    for vm in "${VMS[@]}"; do revive "$vm"; done
    for vm in "${VMS[@]}"; do
        host=$(runners "$vm")
        eventually expect_current_disk "$host" "$vm"
        await_standbys "$host" "$vm"
    done
    expect_guarantee
    excluded=() interrupted=() migrated_to=() migrated_from=() had_removal=''
}

have_equal_settings() {
    local host
    for host in b1 c1; do
        expect_equal "the settings of $host" "$(lifeboat_at $host config show --json)" "$(lifeboat_at a1 config show --json)"
    done
}

is_settled() { # VM
    local host found
    found=$(copies "$1")
    [[ $found == ??' running' ]] || fail "copies of $1: ${found//$'\n'/, }"
    for host in "${HOSTS[@]}"; do owned_by "$host" "$1" "${found% *}"; done
}

revive() { # VM
    local deadline=$((SECONDS + PATIENCE))
    until within 4 is_settled "$1"; do
        expect_single_instances
        ((SECONDS < deadline)) || fail "$1 has not settled within $PATIENCE s: $(lifeboat_at a1 owners)"
        follow_runbook "$1" || true
    done
}

# A paused copy elsewhere may be about to resume, unless the owner reports it as orphaned.
# It is then destroyed first, as the message says.
clear_for_start() { # OWNER VM
    local host
    is_active_elsewhere '' "$2" || return 0
    grep -q "$2 on $1 .*\[orphaned-copy\]" <<<"$(lifeboat_at "$1" status || true)" || return 1
    for host in "${HOSTS[@]}"; do
        if [[ $(state "$host" "$2") == paused ]]; then virsh_at "$host" destroy "$2"; fi
    done
}

# A power cut can undo libvirt's removal of a definition. Lifeboat leaves that one to the administrator.
undefine_leftovers() { # VM
    local host
    for host in "${HOSTS[@]}"; do
        [[ -n ${migrated_from[$host/$1]:-} && $(state "$host" "$1") == 'shut off' ]] || continue
        if virsh_at "$host" start "$1"; then fail "the leftover of $1 has started at $host"; fi
        virsh_at "$host" undefine "$1"
    done
}

follow_runbook() { # VM
    local running host
    local -a owners
    running=$(runners "$1")
    mapfile -t owners < <(lifeboat_at "${running:-a1}" owners --json | jq -r ".vms[] | select(.name == \"$1\") | .owners[].host")
    if ((${#owners[@]} > 1)); then
        host=${running:-${owners[RANDOM % ${#owners[@]}]}}
        [[ -n $running ]] || allow_older_disk "$1"
        operate "${HOSTS[RANDOM % 3]}" resolve --keep "$host" "$1" --yes && took_effect resolve
    elif ((${#owners[@]} == 1)) && [[ $running == "${owners[0]}" ]]; then
        undefine_leftovers "$1"
    elif ((${#owners[@]} == 1)) && clear_for_start "${owners[0]}" "$1"; then
        echo "${owners[0]}# virsh start $1"
        if virsh_at "${owners[0]}" start "$1" || runs "$1"; then return; fi
        # A VM that waits for a removed host stays held.
        [[ -n $had_removal ]] && operate "${owners[0]}" unfence "$1" --yes --not-held
    elif ((${#owners[@]} == 0)) && [[ -n ${interrupted[$1]:-} ]]; then
        operate "${interrupted[$1]% *}" recover "$1" --replace --yes --at "${interrupted[$1]#* }"
    elif ((${#owners[@]} == 0)) && [[ -n ${migrated_to[$1]:-} ]]; then
        # A power cut has lost the definition, which libvirt does not sync.
        virsh_at "${migrated_to[$1]}" define "$WORK/$1.xml" && virsh_at "${migrated_to[$1]}" autostart "$1"
    fi
}

# Protection resumes by itself, unless a host was removed.
await_standbys() { # HOST VM
    local host
    home[$2]=$1
    if [[ $2 == shared ]]; then
        standbys[$2]=${HOSTS[*]/$1/}
        for host in ${standbys[$2]}; do
            eventually keeps_definition "$host" "$2" "$1"
            eventually says "$host" owners "any(.vms[]; .name == \"$2\" and any(.awaited[]; . == \"$host\"))"
        done
    else
        await_rest "$1" "$2"
        [[ -z $had_removal ]] || lifeboat_at "$1" protect "$2" --to "$(site_of "$(next_host "$1")")" --every 20s
        await_replica "$1" "$2"
        lifeboat_at "$1" protect "$2" --wait --json >"$WORK/protect.json"
        standbys[$2]=$(jq -r '.replicas[0].replica_host' "$WORK/protect.json")
    fi
}
