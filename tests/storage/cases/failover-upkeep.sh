#!/bin/bash
# The manual's steps for a host with opted-in VMs: replacing the lease guard, removing a replica or a VM, and uninstalling.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
failover_cluster
join_arbiter c1
protected_vms a1 db old
for vm in db old; do enable_failover a1 $vm --max-data-loss 1m; done

guard() { on a1 cat /run/lifeboat/guard.pid | grep .; }
has_other_guard() { guard | grep -vx "$1"; } # PID
has_no_guard() { ! on a1 pgrep -f 'lifeboat.* lease-guard'; }

echo '== the guard is replaced'
before=$(guard)
lifeboat failover pause
on a1 kill "$before"
eventually has_other_guard "$before"
lifeboat failover resume
await_armed db a1 b1
watchdog_is a1 armed

echo '== a VM loses its replica, and is deleted'
lifeboat unprotect old --yes 2>&1 | tee "$WORK/unprotect"
grep -F 'old cannot fail over without a replica' "$WORK/unprotect"
eventually failover_is a1 old unarmed
virsh_at a1 destroy old
virsh_at a1 undefine old
eventually says a1 failover 'any(.vms[]; .name == "old" and .state == "unarmed" and (.problem | tostring | test("failover disable")))'
lifeboat failover disable old
says a1 failover '[.vms[].name] == ["db"]'

echo '== cleanup is refused while nobody answers'
stop_daemon a1
blackout b1 c1
expect_exit 3 lifeboat cleanup
start_daemon a1
eventually expect_history db 'start a1, stop a1'

echo '== and succeeds once the VM is released'
eventually can_recover a1 b1
eventually is_fenced a1 db .
lifeboat unfence db --yes
eventually expect_state a1 db running
stop_daemon a1
lifeboat cleanup
watchdog_is a1 disarmed
eventually has_no_guard
expect_history_stays $((LEASE + 3)) db 'start a1, stop a1, start a1'
expect_resets a1 0
