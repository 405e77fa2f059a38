#!/bin/bash
# Rounds follow a revert to an external snapshot, with or without memory, before and after an evacuation.
# They also follow a commit that leaves a snapshot's overlay behind.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/db.qcow2" 8M 7
boot a1 db --disk "$IMAGES/db.qcow2"
start_lifeboat
eventually is_current a1
protect db --to B --every 1h

byte=0
replicate() {
    local disk
    write_live "${FROM,}1" db $((++byte))
    protect db
    disk=$(active_disk "${FROM,}1" db)
    expect_replica_equals "${FROM,}1" "$disk" "${TO,}1"
}

revert_to_each() {
    local name
    for name in memory disk; do
        echo "== revert to $name at $FROM"
        virsh_at "${FROM,}1" snapshot-revert db $name --running
        replicate
    done
}

virsh_at a1 snapshot-create-as db disk --disk-only
replicate
virsh_at a1 snapshot-create-as db memory --memspec "$IMAGES/db.ram"
replicate
revert_to_each
evacuate_all
eventually has_no_overlay b1 db
turn_around
protect db
revert_to_each

echo "== a commit without deleting the snapshot"
virsh_at b1 'snapshot-create-as db backup --disk-only; blockcommit db vda --active --shallow --pivot'
replicate
evacuate_all
expect_runs_with a1 db $byte
turn_around
protect db
replicate
lose b1 a1
recover_at b1 --from A
expect_runs_with b1 db $byte
