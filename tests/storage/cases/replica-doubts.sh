#!/bin/bash
# Whatever changes a disk or its replica behind a dirty bitmap's back, the next round makes them equal again.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
disk=$IMAGES/db.qcow2
image a1 "$disk" 32M 8
boot a1 db --disk "$disk"
start_lifeboat
eventually is_current a1

expect_equal_after_round() { # WHETHER_COMPARED_IN_FULL
    protect db
    expect_round ".compared == $1"
    on a1 qemu-img convert -U -O raw "$disk" "$WORK/now"
    expect_equal "size of the replica" "$(on b1 qemu-img info --output=json "$replica" | jq '."virtual-size"')" "$(stat -c %s "$WORK/now")"
    on b1 qemu-img compare "$WORK/now" "$replica"
}

protect db --to B --every 1h
replica=$(replica_file b1 db.qcow2)
expect_equal "mode of the replica" "$(on b1 stat -c '%a %U' "$replica")" '600 root'
write_live a1 db 1
expect_equal_after_round false

echo "== another tool's checkpoint"
virsh_at a1 checkpoint-create-as db nightly
write_live a1 db 2
expect_equal_after_round false
expect_equal "checkpoints" "$(virsh_at a1 checkpoint-list db --name)" nightly
expect_output "size='1048576'" virsh_at a1 checkpoint-dumpxml db nightly --size --no-domain
virsh_at a1 checkpoint-delete db nightly

echo "== a resize"
virsh_at a1 blockresize db vda 48M
expect_equal_after_round true

echo "== a reverted snapshot"
virsh_at a1 snapshot-create-as db before
# QEMU would refuse to revert while the image stores a bitmap.
has_no_bitmap() { expect_no_output lifeboat- virsh_at a1 qemu-monitor-command db query-named-block-nodes; }
eventually has_no_bitmap
write_live a1 db 3
expect_equal_after_round true
virsh_at a1 snapshot-revert db before
eventually is_current a1
expect_equal_after_round true
virsh_at a1 snapshot-delete db before
expect_equal_after_round true

echo "== a replica that was changed"
scribble b1 "$replica"
eventually replica_says db '.[0].problem | contains("[replica-damaged]")'
expect_equal_after_round true

echo "== a replica that was changed without a trace"
modified=$(on b1 stat -c %y "$replica")
scribble b1 "$replica"
on b1 touch -d "$modified" "$replica"
expect_exit 1 lifeboat protect db --verify
on b1 rm "$disk.lifeboat-kept-blocks"
expect_equal_after_round false
lifeboat protect db --verify

echo "== a replica that was deleted"
on b1 rm "$replica"
expect_equal_after_round true

echo "== an external snapshot, and its merge"
virsh_at a1 snapshot-create-as db --disk-only --no-metadata --diskspec "vda,file=$IMAGES/db.top.qcow2"
write_live a1 db 4
protect db
on a1 qemu-img convert -U -O raw "$IMAGES/db.top.qcow2" "$WORK/now"
on b1 qemu-img compare "$WORK/now" "$(replica_file b1 db.top.qcow2)"
virsh_at a1 blockcommit db vda --active --pivot --wait
on a1 rm "$IMAGES/db.top.qcow2"
expect_equal_after_round true
expect_equal "files at the replica's host" "$(on b1 find "$IMAGES" -type f ! -name '.lifeboat-probe-*')" "$replica"

echo "== an offline edit"
virsh_at a1 destroy db
expect_equal_after_round false
expect_equal_after_round false
scribble a1 "$disk"
expect_equal_after_round true

echo "== a shut-off VM migrates onto its replica, also with an edit that no round has seen"
scribble a1 "$disk"
remember a1
before=$(sent_mib)
evacuate_all
expect_below "MiB sent" $(($(sent_mib) - before)) 4
expect_intact b1 db
eventually replica_says db 'length == 1 and .[0].replica_host == "a1" and .[0].age_s != null'

echo "== unprotect leaves nothing"
virsh_at b1 start db
eventually is_current b1
protect db
lifeboat unprotect db
virsh_at b1 destroy db
expect_equal "bitmaps" "$(on b1 qemu-img info --output=json "$disk" | jq -c '."format-specific".data.bitmaps')" null
expect_equal "files at the former host" "$(on a1 find "$IMAGES" -type f ! -name '.lifeboat-probe-*')" ''
replica_says db 'length == 0'
