#!/bin/bash
# Change tracking outlasts a clean stop of the guest and of its host, also without the daemon. It does not outlast an
# offline edit or a crash. Every round gives an equal replica.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
disk=$IMAGES/db.qcow2
tiny_vm a1 db
start_lifeboat
eventually is_current a1
protect db --to B --every 1h

writes=0
write_block() {
    writes=$((writes + 1))
    guest_io a1 db 0 "write -q -P $writes $((4096 + writes * 256))k 4k" flush
}
round() { # WHETHER_COMPARED_IN_FULL
    protect db
    expect_round ".compared == $1"
    expect_replica_equals a1 "$disk" b1
}
reboot_host() {
    lab power-cut a1
    boot_host a1
    all_ready
    await_release a1 db
    virsh_at a1 start db
}

echo "== a round while it is shut off, and one after its start"
write_block
virsh_at a1 destroy db
expect_no_output bitmaps on a1 qemu-img info "$disk"
round false
virsh_at a1 start db
write_block
round false

echo "== two starts without the daemon, and a reboot of the host"
stop_daemon a1
for stop in destroy managedsave; do
    write_block
    virsh_at a1 "$stop db; start db"
done
write_block
virsh_at a1 destroy db
settle
reboot_host
write_block
round false

echo "== an offline edit"
virsh_at a1 destroy db
scribble a1 "$disk"
virsh_at a1 start db
round true

echo "== a crash of QEMU, and of the host, while the image has an outdated bitmap"
virsh_at a1 'destroy db; start db'
write_block
on a1 kill -KILL "$(on a1 cat /run/libvirt/qemu/db.pid)"
eventually expect_state a1 db 'shut off'
virsh_at a1 start db
round true
virsh_at a1 'destroy db; start db'
write_block
reboot_host
round true

echo "== a snapshot of the shut-off VM can be reverted"
write_block
virsh_at a1 'destroy db; snapshot-create-as db before; start db'
write_block
virsh_at a1 'snapshot-revert db before; snapshot-delete db before; start db'
round true

echo "== unprotect leaves nothing"
virsh_at a1 'destroy db; start db'
lifeboat unprotect db
expect_no_output lifeboat- virsh_at a1 qemu-monitor-command db query-named-block-nodes
eventually expect_nothing on a1 ls /var/lib/lifeboat/bitmaps
