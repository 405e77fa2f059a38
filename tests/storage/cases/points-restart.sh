#!/bin/bash
# A VM is stopped and started while its earlier recovery points still need the image below its overlay. They all stay.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/points.sh"
lab_up A=a1 B=b1
load_hooks
wrap_qemu_img "while [[ \$* == convert*.whole-* && -e $SHARED/slow ]]; do sleep 0.1; done"
touch "$SHARED/slow"
tiny_vm a1 db
join_cluster
eventually lists a1 db a1
for byte in 1 2; do marked_point a1 db $byte --to B --every 1h --keep-recent 9; done
lifeboat evacuate db --to B --yes
await_replica b1 db

for byte in 3 4; do
    mark b1 db $byte
    virsh_at b1 destroy db
    lifeboat_at b1 protect db --wait
    virsh_at b1 start db
    lifeboat_at b1 protect db --wait
done
expect_output lifeboat-overlay disk_of b1 db
rm "$SHARED/slow"
eventually has_no_overlay b1 db
expect_marks b1 db '1 2 2'
has_mark b1 "$IMAGES/db.qcow2" 4

echo '== no bitmap stays behind, so a snapshot can be reverted'
mark b1 db 5
lifeboat_at b1 protect db --wait
expect_replica_equals b1 "$IMAGES/db.qcow2" a1
virsh_at b1 destroy db
expect_no_output bitmaps on b1 qemu-img info "$IMAGES/db.qcow2"
