#!/bin/bash
# An orderly shutdown loses no write. A reboot keeps the VMs on their host, and starts those that were protected and
# running. After a power-off, they fail over however long another guest has taken to stop.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
. "$(dirname "$0")/../lib/systemd.sh"
LEASE=6
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
use_systemd
counter_vm a1 db 0
for vm in slow spare; do tiny_vm a1 $vm; done
virsh_at a1 destroy spare
image a1 "$IMAGES/raw.raw" 16M
boot a1 raw --disk "$IMAGES/raw.raw"
failover_cluster
join_arbiter c1
await_watchdogs a1
lifeboat protect db raw spare --to B --every 3s --wait
for vm in db raw; do enable_failover a1 $vm --max-data-loss 8s; done
for vm in db raw; do await_armed $vm a1 b1; done

stop_everything() { # SECONDS_FOR_EACH_GUEST BYTE
    mark a1 raw "$2"
    virsh_at a1 destroy raw
    virsh_at a1 shutdown db
    eventually expect_state a1 db 'shut off'
    expect_output CLEAN console a1 db
    committed=$(last_said a1 db COMMIT)
    stop_guests a1 "$1"
    end_shutdown a1
    : >"$(host_path a1 /var/log/libvirt/console/db.log)"
}

has_every_write() { # HOST BYTE
    eventually commits "$1" db
    expect_equal "the counter of db at its boot" "$(last_said "$1" db BOOT)" "$committed"
    eventually runs_with "$1" raw "$2"
}

echo '== a reboot that takes longer than a failover, and begins while libvirtd is being restarted'
lab libvirtd a1 kill
begin_shutdown a1 reboot &
eventually has_event b1 'a1 is rebooting'
lab libvirtd a1 start
wait $!
stop_everything 1 5
stop_daemon b1
start_daemon b1
expect_history_stays $(($(takeover_s) + 5)) db 'start a1, stop a1'
says b1 replicas '[.replicas[] | select(.final).name] == ["db", "raw"]'
expect_output 'detached, final' lifeboat_at b1 replicas
failover_is b1 db armed
boot_host a1
has_every_write a1 5
for vm in slow spare; do expect_state a1 $vm 'shut off'; done
await_cluster
says b1 replicas 'all(.replicas[]; .final | not)'
eventually on a1 test ! -e /var/lib/lifeboat/interrupted.json

echo '== a power-off, of which the daemon learns only from a guest that stops'
virsh_at a1 start slow
for vm in db raw; do await_armed $vm a1 b1; done
EARLY_UNIT=no begin_shutdown a1 poweroff
stop_everything 15 6
has_every_write b1 6

echo '== the host returns'
boot_host a1
eventually on a1 test ! -e /var/lib/lifeboat/interrupted.json
expect_history db 'start a1, stop a1, start a1, stop a1, start b1'
expect_resets a1 0
