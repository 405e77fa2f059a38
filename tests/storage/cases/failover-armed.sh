#!/bin/bash
# `armed` is true. Each thing that would prevent the failover disarms it, in `failover`, `doctor` and the alerts alike.
# A VM that stays unarmed depends on no lease, so the loss of its site's links does not stop it.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1,b2 C=c1
start_watchdog a1 b1 b2
failover_cluster
join_arbiter c1
tiny_vm a1 db
eventually lists a1 db a1
protect db --to b1 --every 2s
enable_failover a1 db --max-data-loss 10m
settle

has_alert() { lifeboat_at b1 status | grep -F failover-unarmed; }
is_unarmed_for() { # PATTERN
    says b1 failover ".vms[0] | .state == \"unarmed\" and (.problem | tostring | test(\"$1\"))"
}
expect_unarmed() { # PATTERN
    eventually is_unarmed_for "$1"
    expect_exit 1 lifeboat_at b1 doctor
}
needs_no_lease() { says a1 failover 'any(.hosts[]; .name == "a1" and .leased_vms == [])'; }

echo '== the VM is shut off'
virsh_at a1 destroy db
expect_unarmed 'shut off'
lifeboat failover resume
enable_failover a1 db --max-data-loss 10m
virsh_at a1 start db
await_armed db a1 b1

echo '== the disk of the arbiter is full'
fill c1 /var/lib/lifeboat
expect_unarmed 'arbiter cannot store'
unfill c1 /var/lib/lifeboat
await_armed db a1 b1

echo '== libvirt is dead on the recovering host'
lab libvirtd b1 kill
expect_unarmed b1
lab libvirtd b1 start
await_armed db a1 b1

echo '== that libvirt starts nothing'
hook=$(host_path b1 /etc/libvirt/hooks/qemu.d/refuse)
printf '#!/bin/sh\n[ "$%s" != prepare ]\n' 2 | install /dev/stdin "$hook"
for change in 'lab libvirtd b1 kill' 'lab libvirtd b1 start' 'stop_daemon b1' 'start_daemon b1'; do $change; done
expect_unarmed 'cannot start even an empty VM'
rm "$hook"
for change in 'lab libvirtd b1 kill' 'lab libvirtd b1 start' 'stop_daemon b1' 'start_daemon b1'; do $change; done
await_armed db a1 b1

echo '== the daemon of a spare host is stopped, and then the site loses its links'
stop_daemon b2
expect_unarmed 'b2 is unreachable, but still renews'
eventually has_alert
eventually needs_no_lease
watchdog_is a1 disarmed
isolate A
expect_history_stays "$(takeover_s)" db 'start a1, stop a1, start a1'

echo '== armed again, it is recovered'
lab wan heal
start_daemon b2
await_armed db a1 b1
eventually says b1 status 'tostring | contains("failover-unarmed") | not'
blackout a1
eventually expect_history db 'start a1, stop a1, start a1, stop a1, start b1'
