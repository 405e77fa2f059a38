#!/bin/bash
# An evacuation gives guests a rotten block of their replicas. Before a verification has found that, one crashes, one gets an
# external snapshot, and one gets another replica host. Their former host keeps the good blocks.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1,a2 B=b1
load_hooks
vms=(db snapped moved sound)
for vm in "${vms[@]}"; do
    tiny_vm a1 "$vm"
    mark a1 "$vm" 7
done
start_lifeboat
eventually is_current a1
protect "${vms[@]}" --to B --every 1h
for vm in db snapped moved; do
    replica=$(replica_file b1 $vm.qcow2)
    offset=$(on b1 qemu-img map --output=json "$replica" | jq -e '.[] | select(.start == 8388608) | .offset')
    on b1 touch -r "$replica" "$SHARED/time"
    on b1 dd if=/dev/zero of="$replica" bs=4096 seek=$((offset / 4096)) count=1 conv=notrunc,fsync status=none
    on b1 touch -r "$SHARED/time" "$replica"
done
evacuate_all
for vm in "${vms[@]}"; do eventually has_no_overlay b1 "$vm"; done
turn_around

expect_kept() { # PATTERN
    local kept
    kept=$(on a1 find "$IMAGES" -name "$1")
    has_mark a1 "$kept" 7
    doctor_says a1 "$kept"
    on a1 rm "$kept"
}

crash_and_compare() {
    on b1 kill -KILL "$(on b1 cat /run/libvirt/qemu/db.pid)"
    eventually expect_state b1 db 'shut off'
    virsh_at b1 start db
    protect db
    expect_round .compared
}
crash_and_compare
expect_exit 1 has_mark a1 "$(replica_file a1 db.qcow2)" 7
expect_kept 'db.qcow2.lifeboat-earlier-blocks-*'

virsh_at b1 snapshot-create-as snapped nightly --disk-only
protect snapped
expect_kept 'snapped.qcow2.lifeboat-kept-*'

protect sound --verify
protect moved sound --to a2
for vm in moved sound; do eventually expect_nothing replica_file a1 $vm.qcow2; done
expect_kept 'moved.qcow2.lifeboat-kept-*'

echo "== nothing is kept of a disk that has been compared"
mark b1 db 8
crash_and_compare
expect_nothing on a1 find "$IMAGES" -name '*-blocks*' -o -name '*.lifeboat-kept-*'
