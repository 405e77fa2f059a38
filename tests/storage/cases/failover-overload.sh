#!/bin/bash
# For MINUTES (60), the hosts and the arbiter have far more work than processors, and the WAN loses 5 % of its packets.
# No VM is stopped or recovered, and no host is reset. LOOPS is the number of busy loops on each host.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
failover_cluster
join_arbiter c1
image a1 "$IMAGES/db.qcow2"
boot_guest a1 db 1 --disk "$IMAGES/db.qcow2"
eventually lists a1 db a1
protect db --to B --every 5s
enable_failover a1 db --max-data-loss 10m
await_armed db a1 b1

overloaded=$(now_ms)
lab wan set --rate 10mbit --rtt 80ms --loss 50000ppm
# The kernel divides processor time by session, so each of these has its own.
for host in a1 b1 c1; do
    for number in $(seq "${LOOPS:-$((2 * $(nproc)))}"); do
        lab spawn $host "load$number" -- setsid bash -c "while [[ ! -e $WORK/calm ]]; do :; done"
    done
done
until=$((SECONDS + ${MINUTES:-60} * 60)) samples=0 armed=0
while ((SECONDS < until)); do
    expect_history_stays 5 db 'start a1'
    attempt failover_is b1 db armed
    samples=$((samples + 1)) armed=$((armed + (ATTEMPT == 0)))
done
echo "the failover was armed in $armed of $samples samples, and the load average was $(cut -d' ' -f1 /proc/loadavg)"
# A VM that had given up its lease would pass the other checks.
watchdog_is a1 armed
# shellcheck disable=SC2016 # These are fields of awk.
expect_nothing awk -v since="$overloaded" '$1 > since' "$(host_path a1 /watchdog.log)"
touch "$WORK/calm"
lab wan set --rate 400mbit --rtt 10ms --loss 0ppm

await_armed db a1 b1
expect_guest_well db 1
expect_history db 'start a1'
for host in a1 b1; do expect_resets $host 0; done
says b1 status '.recoveries == []'
