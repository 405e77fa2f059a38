#!/bin/bash
# A cluster of the release OLD with failover is upgraded one machine at a time. The package refuses that until failover
# is paused. The VM is not stopped, and is armed again afterwards. Its lease guard stays that of the old release.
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

# The package's script asks the installed program.
may_upgrade() { # HOST
    mkdir -p "$SHARED/installed/usr/bin"
    ln -sfn "$LB" "$SHARED/installed/usr/bin/lifeboat"
    on "$1" env "DPKG_ROOT=$SHARED/installed" "$lib/../../../node/packaging/check-upgrade"
}

expect_refusal 'lifeboat failover pause' may_upgrade b1
lifeboat failover pause
upgrade_arbiter
for host in b1 a1; do
    echo "== $host"
    may_upgrade $host
    upgrade $host
    expect_history_stays $((LEASE + 1)) db 'start a1'
done
await_cluster
eventually lifeboat failover resume
await_armed db a1 b1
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
