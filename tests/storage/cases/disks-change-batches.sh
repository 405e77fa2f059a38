#!/bin/bash
# An administrator changes the disks of a guest that is leaving its volume, whose writes Lifeboat sends in batches.
# That attempt leaves the guest at its source, and the next one brings every write.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/disk-changes.sh"
lab_up A=a1 B=b1
load_hooks
nbd_volume a1 32
volume_xml db
virsh_at a1 "define $SHARED/db.xml; start db"
join_cluster
share site.A.storage.evacuate=all a1 b1
protect_once a1 B db

go_home() {
    await_rest b1 db
    lifeboat_at b1 restore --yes
    await_replica a1 db
}

echo '== a bitmap stops recording while the guest waits for its last batch'
evacuate_until last-batch db
node=$(virsh_at a1 qemu-monitor-command db query-block | jq -e '.return[0].inserted["node-name"]')
virsh_at a1 qemu-monitor-command db block-dirty-bitmap-disable "{\"node\":$node,\"name\":\"lifeboat-batch-written\"}" | jq -e .return
expect_attempt_fails last-batch db 'disk vda changed'
mark a1 db 1
expect_arrival db
guest_has_mark b1 db 1
go_home

echo '== a disk is attached during the catch-up'
evacuate_until catch-up db
attach_disk db
guest_io a1 db 1 'write -q -P 2 8M 1M' flush
expect_attempt_fails catch-up db 'writable disks changed'
expect_arrival db
guest_has_mark b1 db 2 1
go_home

echo '== an external snapshot during the catch-up'
evacuate_until catch-up db
take_snapshot db
mark a1 db 3
expect_attempt_fails catch-up db 'disk vda changed'
expect_arrival db
guest_has_mark b1 db 3
guest_has_mark b1 db 2 1
