#!/bin/bash
# libvirtd has died while release 0.4.0 put a migration's overlay on a disk. No write is lost, and the VM can still leave.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
disk=$IMAGES/db.qcow2
top=$disk.lifeboat-overlay.qcow2
live_state=$(host_path a1 /run/libvirt/qemu/db.xml)
image a1 "$disk"
boot a1 db --disk "$disk"
original=$(chains a1 db)
start_lifeboat
eventually is_current a1
protect db --to B --every 1h

expect_written() { # HOST FILE BYTE
    on "$1" qemu-io -r -U -f qcow2 -c "read -q -P $3 4M 1M" "$2"
}

# Leaves QEMU on an overlay that only the persistent definition names, and the daemon stopped.
lose_overlay() { # BYTE_TO_WRITE
    lab kill a1 lifeboat KILL
    cp "$live_state" "$WORK/live-state"
    virsh_at a1 snapshot-create-as db --disk-only --no-metadata --diskspec "vda,file=$top"
    lab libvirtd a1 kill
    cp "$WORK/live-state" "$live_state"
    lab libvirtd a1 start
    write_live a1 db "$1"
    expect_equal "the disk that libvirt knows" "$(virsh_at a1 domblklist db | awk '{ print $2 }')" "$disk"
    expect_written a1 "$top" "$1"
}

echo "== QEMU has switched, and the guest runs on"
lose_overlay 1
start_daemon a1
eventually has_chains a1 db "$original"
expect_written a1 "$disk" 1
write_live a1 db 2
expect_written a1 "$disk" 2
await_contact
protect db
on a1 qemu-img convert -U -O raw "$disk" "$WORK/disk"
on b1 qemu-img compare "$(replica_file b1 db.qcow2)" "$WORK/disk"

echo "== QEMU has only opened the overlay"
lab kill a1 lifeboat KILL
on a1 qemu-img create -q -f qcow2 -u -F qcow2 -b "$disk" "$top" 32M
on a1 chown --reference "$disk" "$top"
virsh_at a1 dumpxml db --inactive |
    sed "s|<source file='$disk'/>|<source file='$top'/><backingStore type='file'><format type='qcow2'/>&</backingStore>|" >"$WORK/db.xml"
virsh_at a1 define "$WORK/db.xml"
expect_output '"return"' virsh_at a1 qemu-monitor-command db blockdev-add \
    "{\"driver\": \"file\", \"node-name\": \"top-file\", \"filename\": \"$top\"}"
expect_output '"return"' virsh_at a1 qemu-monitor-command db blockdev-add \
    '{"driver": "qcow2", "node-name": "top", "file": "top-file", "backing": null}'
start_daemon a1
eventually has_chains a1 db "$original"
expect_written a1 "$disk" 2

echo "== QEMU has switched, and the VM restarts before the daemon does"
lose_overlay 3
virsh_at a1 destroy db
virsh_at a1 start db
start_daemon a1
eventually has_chains a1 db "$original"
expect_written a1 "$disk" 3

echo "== the VM can still leave"
await_contact
protect db
eventually is_ready a1
start_evacuation
eventually expect_only_at b1 db running
eventually has_chains b1 db "$original"
expect_written b1 "$disk" 3
