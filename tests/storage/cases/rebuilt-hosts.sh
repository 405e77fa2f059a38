#!/bin/bash
# A replica is rebuilt when its host is removed, and restore returns a recovered VM to a site that has only new hosts.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
lab_up A=a1,a2 B=b1,b2
tiny_vm a1 db
HOSTS=(a1 b1 b2)
join_cluster
mark a1 db 7
protect_once a1 b2 db
lose a1 b2
lifeboat remove b2 --yes
eventually replica_says db '.[0] | .replica_host == "b1" and .age_s != null'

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
