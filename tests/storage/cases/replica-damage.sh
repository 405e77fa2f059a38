#!/bin/bash
# A replica rots without a change to its size or time. It is repaired, and the blocks that this overwrites are kept,
# because it may be the VM's own disk that is wrong.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
tiny_vm a1 db
mark a1 db 7
start_lifeboat
eventually is_current a1
protect db --to B --every 1h
replica_says db '.[0].verified_age_s != null'
replica=$(replica_file b1 db.qcow2)

rot() { # OFFSET_IN_THE_FILE
    on b1 touch -r "$replica" "$SHARED/time"
    on b1 dd if=/dev/zero of="$replica" bs=4096 seek=$(($1 / 4096)) count=1 conv=notrunc,fsync status=none
    on b1 touch -r "$SHARED/time" "$replica"
}

echo "== its header"
rot 0
expect_exit 1 lifeboat protect db --verify
await_replica a1 db
protect db --verify
expect_replica_equals a1 "$IMAGES/db.qcow2" b1
doctor_says b1 db.qcow2.lifeboat-kept-

echo "== a block that an evacuation then gives to the guest"
rot "$(on b1 qemu-img map --output=json "$replica" | jq -e '.[] | select(.start == 8388608) | .offset')"
evacuate_all
eventually has_no_overlay b1 db
expect_exit 1 has_mark b1 "$IMAGES/db.qcow2" 7
turn_around
lifeboat protect db --every 1s
eventually has_mark a1 "$IMAGES/db.qcow2.lifeboat-kept-blocks" 7
eventually expect_output replica-damaged daemon_log b1
doctor_says a1 db.qcow2.lifeboat-kept-blocks
