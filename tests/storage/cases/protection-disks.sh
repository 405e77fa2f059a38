#!/bin/bash
# Reverts, resizes, trims, detached disks and other tools' checkpoints work on a protected VM.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
disk=$IMAGES/db.qcow2
image a1 "$disk" 8M 7
image a1 "$IMAGES/data.qcow2"
boot a1 db --disk "$disk,discard=unmap" --controller scsi,model=virtio-scsi --disk "$IMAGES/data.qcow2,bus=scsi"
start_lifeboat
eventually is_current a1

revert_at_once() {
    virsh_at a1 'snapshot-create-as db before; snapshot-revert db before'
    expect_state a1 db running
    virsh_at a1 snapshot-delete db before
}

echo "== without the hook the image stores no bitmap"
protect db --to B --every 1h
expect_json protect 'any(.warnings[]; contains("--track-changes"))'
revert_at_once

echo "== the plan counts the time to read all of its data"
planned_ms() { plan >&2 && jq '.vms[0].finish_ms' "$WORK/plan.json"; }
on a1 fallocate --length 900M "$IMAGES/data.qcow2"
protect db
(($(planned_ms) > 6000)) || fail "the plan ignores the read"

echo "== the hook removes it, also without a daemon"
for host in a1 b1; do
    install_gate $host
    lab libvirtd $host kill
    eventually says $host status '.hypervisor_down != null'
    lab libvirtd $host start
done
await_contact
protect db
protect db
expect_round '.compared == false'
expect_below "milliseconds planned for a tracked disk" "$(planned_ms)" 6000
stop_daemon a1
revert_at_once
start_daemon a1
await_contact
protect db

echo "== a disk is shrunk and grown again"
virsh_at a1 'blockresize db vda 4M; blockresize db vda 8M'
protect db
expect_round '.compared == false'
expect_replica_equals a1 "$disk" b1

echo "== a detached disk keeps no bitmap"
virsh_at a1 detach-disk db sda --persistent
lacks_bitmap() { on a1 qemu-img info --output=json "$IMAGES/data.qcow2" | jq -en 'input."format-specific".data.bitmaps == null'; }
eventually lacks_bitmap

echo "== trimmed ranges are not read"
virsh_at a1 blockresize db vda 2T
write_live a1 db 5
protect db
trim() {
    guest_io a1 db 0 'discard -q '{1..500}'G 1G'
}
trim
guest_io a1 db 0 'discard -q 1M 1M'
protect db
expect_round '.compared == false and .sent_bytes == 1048576'
trim

echo "== a backup tool begins a new chain after the move"
virsh_at a1 checkpoint-create-as db backup.0
virsh_at a1 metadata db urn:lifeboat:domain:1 --key lifeboat --live --config --set "<policy accept-loss='checkpoints'/>"
eventually plan_is_complete
evacuate 0
eventually has_no_overlay b1 db
expect_runs_with b1 db 5
# The daemon removes the lost checkpoint's bitmap in the background.
eventually expect_no_output backup.0 cat "$(host_path b1 "/var/lib/lifeboat/protected/$(virsh_at b1 domuuid db).json")"
virsh_at b1 checkpoint-create-as db backup.0
