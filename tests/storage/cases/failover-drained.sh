#!/bin/bash
# A VM fails over to a host that an evacuation still drains. It boots before it leaves again, so it is not left shut off.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1,b2 C=c1
start_watchdog a1 b1 b2
failover_cluster
join_arbiter c1
protected_vms a1 db
enable_failover a1 db --max-data-loss 2m
lifeboat evacuate --from a1 --to B --yes
first=b1 second=b2
attempt expect_state b1 db running
((ATTEMPT == 0)) || first=b2 second=b1
mark_replicated $first db 2
await_armed db $first a1

blackout $first
eventually runs_with $second db 2
eventually expect_state a1 db ''
