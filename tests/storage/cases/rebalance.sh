#!/bin/bash
# A replica moves from a host that cannot boot all of its replicas, unless the operator has named that host.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/survival.sh"
lab_up A=a1 B=b1,b2
for vm in named free; do tiny_vm a1 $vm; done
join_cluster
# A finished drill is no evacuation that a move would have to wait for.
eventually is_current a1
lifeboat evacuate --from A --to B --vm named --yes
lifeboat restore --yes
offer_memory b1 24
stop_daemon b2
eventually misses a1 b2
mark a1 free 7
protect_once a1 b1 named
protect_once a1 B free
replica_says free '.[0].replica_host == "b1"'
start_daemon b2

eventually replica_says free 'length == 1 and (.[0] | .replica_host == "b2" and .age_s != null)'
replica_says named 'length == 1 and .[0].replica_host == "b1"'
expect_output 'the replica of free moves to b2' lifeboat_at b1 events
eventually expect_fates a1 {free,named}' warning recovers test-overdue'
has_mark b2 "$(replica_file b2 free.qcow2)" 7
expect_output 'has the replicas of these VMs: free' bash -c "exec 2>&1; '$LB' remove b2 --yes --socket '$(host_path a1 /run/lifeboat/lifeboat.sock)'"
