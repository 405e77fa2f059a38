#!/bin/bash
# Replicas of VMs that need each other share a host, and doctor fails if the site cannot boot them all.
# They are rebuilt when it is removed, and restore returns a recovered VM to a site that has only new hosts.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/survival.sh"
lab_up A=a1,a2 B=b1,b2
for vm in db web; do tiny_vm a1 $vm; done
HOSTS=(a1 b1 b2)
join_cluster
mark a1 db 7
protect_once a1 b2 db
lifeboat policy web --after db
protect_once a1 B web
replica_says web '.[0].replica_host == "b2"'
judge a1
offer_memory b1 1
offer_memory b2 24
eventually expect_fates a1 'db warning recovers test-overdue' 'web bad lost no-memory'
expect_exit 1 judge a1
offer_memory b1 500

lose a1 b2
lifeboat remove b2 --yes
for vm in db web; do eventually replica_says $vm '.[0] | .replica_host == "b1" and .age_s != null'; done

lose b1 a1
recover_at b1 --from A
lifeboat_at b1 remove a1 --yes
HOSTS=(a2 b1)
install_gate a2
join_host a2 b1
await_cluster
lifeboat_at b1 restore --yes
expect_state a2 db running
has_mark_now a2 db 7
