#!/bin/bash
# After a boot, an unprotected VM on a volume waits for its neighbour, and not for a host of another site that can reach the
# volume. That host therefore recovers it only if the neighbour agrees, or with a confirmation that it is not held.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'
nbd_volume a2 16
volume_xml db
join_cluster
share site.A.storage.evacuate=all a1 a2 b1
virsh_at a1 "define $SHARED/db.xml; autostart db; start db"
eventually grep site_of_volumes "$(host_path b1 /var/lib/lifeboat/kept/a1/index.json)"
eventually says a1 owners '[.vms[] | select(.name == "db") | .standbys] == [["a2"]]'
settle

blackout a1 b1
boot_host a1
eventually expect_state a1 db running

boot_host b1
await_cluster
lose b1 a1
lab kill a2 lifeboat KILL
eventually misses b1 a2
expect_refusal not-held lifeboat_at b1 recover --from a1 --to b1 --source-is-off --without a2
expect_starts b1 db 0
