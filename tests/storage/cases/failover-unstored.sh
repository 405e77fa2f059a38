#!/bin/bash
# The recovering host cannot store its operation. The failover says why it is blocked, and goes on after the repair.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
failover_cluster
join_arbiter c1
protected_vms a1 db
enable_failover a1 db --max-data-loss 10m
await_armed db a1 b1
count_events() { lifeboat_at b1 events | grep -cE "$1"; } # PATTERN

echo '== a file is in the way of the operations'
operations=$(host_path b1 /var/lib/lifeboat/operations)
touch "$operations"
isolate A
eventually failover_is b1 db blocked
says b1 failover '.vms[0] | tostring | test("cannot store the task")'
eventually has_event b1 'db.*cannot store the task.*failover-blocked'
expect_history db 'start a1, stop a1'

echo '== the repair'
rm "$operations"
eventually expect_history db 'start a1, stop a1, start b1'
expect_equal 'announcements' "$(count_events 'failover begins')" 1
expect_equal 'alarms' "$(count_events 'cannot store the task')" 1
