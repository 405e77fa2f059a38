#!/bin/bash
# A cluster of the release OLD with failover is upgraded one machine at a time. The VM stays armed and is not stopped.
# Its lease guard stays that of the old release, and it fails over all the same.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
. "$(dirname "$0")/../lib/releases.sh"
LEASE=12
failover_lab A=a1 B=b1 C=c1
for host in a1 b1 c1; do install_release "$host" "$OLD"; done
start_watchdog a1 b1
failover_cluster
join_arbiter c1
await_watchdogs a1
protected_vms a1 db
enable_failover a1 db --max-data-loss 1m
guard=$(on a1 cat /run/lifeboat/guard.pid)

upgrade_arbiter() {
    stop_arbiter c1
    install_release c1 "$new"
    start_arbiter c1
}

for step in 'upgrade b1' 'upgrade a1' upgrade_arbiter; do
    echo "== $step"
    $step
    await_armed db a1 b1
    expect_history_stays $((LEASE + 1)) db 'start a1'
    await_armed db a1 b1
done
expect_equal "the guard of a1" "$(on a1 cat /run/lifeboat/guard.pid)" "$guard"

echo '== a lapse under the old guard'
isolate A
eventually expect_history db 'start a1, stop a1'
lab wan heal
eventually expect_history db 'start a1, stop a1, start a1'
await_armed db a1 b1

echo '== the site is lost'
blackout a1
eventually expect_history db 'start a1, stop a1, start a1, stop a1, start b1'
eventually runs_with b1 db 1
