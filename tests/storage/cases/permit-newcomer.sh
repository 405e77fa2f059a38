#!/bin/bash
# A host joins site A during a WAN cut. It gets no protected VM, because the standby at B could recover that VM without
# asking a host that it has never heard of. It gets the VM once the link is back.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
local_vm a1 db
HOSTS=(a1 b1)
join_cluster
protect_once a1 B db
lab wan cut
eventually misses a1 b1
HOSTS=(a1 a2 b1)
join_host a2 a1
eventually lists a2 db a1

lifeboat_at a1 evacuate --from a1 --to A --yes --detach
eventually says a1 vms 'any(.[]; .name == "db" and (tostring | contains("never heard of")))'
expect_only_at a1 db running

lab wan heal
eventually expect_only_at a2 db running
eventually owned_by b1 db a2
