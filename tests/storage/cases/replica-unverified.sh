#!/bin/bash
# An evacuation gives a guest a rotten block of its replica. The guest crashes before a verification has found that, so
# its disk is compared in full. Its former host keeps the good block.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
tiny_vm a1 db
mark a1 db 7
start_lifeboat
eventually is_current a1
protect db --to B --every 1h
replica=$(replica_file b1 db.qcow2)
offset=$(on b1 qemu-img map --output=json "$replica" | jq -e '.[] | select(.start == 8388608) | .offset')
on b1 touch -r "$replica" "$SHARED/time"
on b1 dd if=/dev/zero of="$replica" bs=4096 seek=$((offset / 4096)) count=1 conv=notrunc,fsync status=none
on b1 touch -r "$SHARED/time" "$replica"
evacuate_all
eventually has_no_overlay b1 db
turn_around

crash_and_compare() {
    on b1 kill -KILL "$(on b1 cat /run/libvirt/qemu/db.pid)"
    eventually virsh_at b1 start db
    eventually protect db
    expect_round .compared
}
crash_and_compare
expect_exit 1 has_mark a1 "$(replica_file a1 db.qcow2)" 7
kept=$(on a1 find "$IMAGES" -name 'db.qcow2.lifeboat-earlier-blocks-*')
has_mark a1 "$kept" 7
doctor_says a1 "$kept"

echo "== a later comparison keeps nothing"
on a1 rm "$kept"
mark b1 db 8
crash_and_compare
expect_nothing on a1 find "$IMAGES" -name '*-blocks*'
