#!/bin/bash
# No single failure of a link, the arbiter, the safe site or the lease guard stops a VM. Whatever fails, the VM has at
# most one instance. The arbiter can be replaced.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1 C=c1,c2
start_watchdog a1 b1
failover_cluster
join_arbiter c1
image a1 "$IMAGES/db.qcow2"
boot_guest a1 db 1 --disk "$IMAGES/db.qcow2"
virsh_at a1 autostart db
eventually lists a1 db a1
protect db --to B --every 2s
enable_failover a1 db --max-data-loss 2m
settle
history='start a1'

# Waits for a new recovery point, and for the failover to be armed.
await_calm() { # HOST TO
    await_cluster
    await_replica "$1" db
    lifeboat_at "$1" protect db --wait
    await_armed db "$1" "$2"
    expect_history db "$history"
}

expect_no_change() { expect_history_stays "$(takeover_s)" db "$history"; }

for link in A/B A/C B/C; do
    one=${link%/*} other=${link#*/}
    for cut in "cut_between $one $other" "lab wan cut --from $one --to $other" "lab wan cut --from $other --to $one"; do
        await_calm a1 b1
        echo "== $cut"
        $cut
        expect_no_change
        lab wan heal
    done
done

echo '== each link flaps in turn'
await_calm a1 b1
for seconds in 1 5 2 8; do
    for other in B C; do
        cut_between A $other
        sleep $seconds
        lab wan heal
        sleep 1
    done
done

echo '== the daemon stops'
await_calm a1 b1
stop_daemon a1
expect_no_change
start_daemon a1

echo '== the arbiter loses power'
await_calm a1 b1
blackout c1
expect_no_change
lab power-on c1
start_arbiter c1

echo '== the safe site loses power'
await_calm a1 b1
blackout b1
expect_no_change
boot_host b1

echo '== the guard is killed'
await_calm a1 b1
guard=$(on a1 cat /run/lifeboat/guard.pid)
on a1 kill -KILL "$guard"
expect_no_change
successor=$(on a1 cat /run/lifeboat/guard.pid)
((successor != guard)) || fail "the guard was not replaced"
on a1 kill -0 "$successor"
watchdog_is a1 armed

echo '== the arbiter is replaced'
await_calm a1 b1
blackout c1
join_arbiter c2
for host in a1 b1; do eventually says $host failover ".arbiter | tostring | contains(\"$(address c2)\")"; done
await_calm a1 b1
# Only the new arbiter can renew the lease now.
cut_between A B
expect_no_change
lab wan heal
await_calm a1 b1
expect_guest_well db 1

echo '== all links fail, and return before the takeover'
isolate A
eventually expect_history db "$history, stop a1"
lab wan heal
history+=', stop a1, start a1'
eventually expect_history db "$history"
expect_no_change
expect_guest_well db 2
await_calm a1 b1

echo '== all links fail'
written=$(last_write db vda)
lifeboat protect db --wait
lab wan cut --to A
history+=', stop a1'
eventually expect_history db "$history"
guest_says db ".both + .corrupt == 0"
forget_consoles db
history+=', start b1'
eventually expect_history db "$history"
expect_guest_well db 1
expect_below "writes before the cut, against those in the recovered disk" "$written" \
    $(($(lab console db | awk '$2 == "DISK" && !n++ { print substr($5, 7) }') + 1))
lab wan heal
await_calm b1 a1
expect_guest_well db 1
for host in a1 b1; do expect_resets $host 0; done

echo '== the host hangs, and its guest runs on'
hang b1
hung=$(now_ms)
eventually watchdog_is b1 off
forget_consoles db
history+=', stop b1, start a1'
eventually expect_history db "$history"
echo "b1 was reset $(($(time_of stop db b1) - hung)) ms after it hung, and db started after $(($(time_of start db a1) - hung)) ms"
expect_guest_well db 1
boot_host b1
await_calm a1 b1
expect_only_at a1 db running
expect_resets a1 0
expect_resets b1 1
