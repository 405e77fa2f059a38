#!/bin/bash
# Cuts the power of the recovering host just before each sync of a failover. The lost host and the recovering one
# take turns to boot first. After the operator has done what the manual says, the VM runs once, with its data.
#
#   STEPS  only these syncs, such as "3 7"
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=9
failover_lab A=a1 B=b1 C=c1
needs_real_power_cuts
use_tripwire
start_watchdog a1 b1
failover_cluster
join_arbiter c1
eventually says a1 failover '.arbiter != null'
await_watchdogs a1
# Larger than a failover's number of syncs.
NEVER=100000
count=0

lose_site() { # SYNC
    vm=vm$((++count))
    protected_vms a1 "$vm"
    mark_replicated a1 "$vm" 2
    eventually has_standby a1 "$vm" b1
    enable_failover a1 "$vm" --max-data-loss 5m
    settle
    blackout a1
    arm b1 "$1"
}

has_stopped() { tripped b1 || [[ $(state b1 "$vm") == running ]]; }

# After its boot, the host may lack the proof for a failover. An operator then recovers the VM.
finish_recovery() {
    eventually can_recover b1 a1
    # The daemon continues a failover that it has stored, and refuses a second recovery until that has ended.
    eventually says b1 status 'all(.operations[]; .state != "active")'
    [[ $(state b1 "$vm") == running ]] || lifeboat_at b1 recover "$vm" --from A --source-is-off
    eventually runs_with b1 "$vm" 2
}

runs_once() {
    local home
    copies "$vm" | tee "$WORK/copies"
    expect_equal copies "$(wc -l <"$WORK/copies")" 1
    read -r home _ <"$WORK/copies"
    runs_with "$home" "$vm" 2
}

check_and_remove() {
    local home
    all_ready
    eventually runs_once
    expect_no_output twice cat "$INSTANCES"
    read -r home _ <"$WORK/copies"
    echo "$vm: $(history_of "$vm")"
    await_rest "$home" "$vm"
    lifeboat_at "$home" failover disable "$vm"
    lifeboat_at "$home" unprotect "$vm" --yes
    virsh_at "$home" destroy "$vm"
    virsh_at "$home" undefine "$vm"
}

lose_site $NEVER
eventually expect_state b1 "$vm" running
syncs b1 | cat -n
steps=$(seq "$(syncs b1 | wc -l)")
disarm b1
boot_host a1
check_and_remove

for step in ${STEPS:-$steps}; do
    lose_site "$step"
    eventually has_stopped
    echo "== sync $step ($(tripped b1 || echo none))"
    blackout b1
    disarm b1
    if ((step % 2)); then
        boot_host b1
        finish_recovery
        boot_host a1
    else
        boot_host a1
        expect_history_stays 5 "$vm" "$(history_of "$vm")"
        boot_host b1
    fi
    check_and_remove
done
expect_below "no cut was made" 1 "$count"
echo "$((count - 1)) cuts each left one VM with its data"
