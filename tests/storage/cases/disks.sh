#!/bin/bash
# Ordinary disks and devices arrive with the configuration that `lifeboat init` writes.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export PATHS="\"$IMAGES/4f2c/console.log\""
for vm in seed-on seed-off shareable mixed volume pending pending-extra; do image a1 "$IMAGES/$vm.qcow2"; done

for vm in seed-on seed-off; do
    seed_iso a1 "$IMAGES/$vm.iso"
    define a1 $vm --disk "$IMAGES/$vm.qcow2" --disk "$IMAGES/$vm.iso,device=cdrom"
done
for vm in sparse-on sparse-off; do
    image a1 "$IMAGES/$vm.raw" 2G 16
    define a1 $vm --disk "$IMAGES/$vm.raw,format=raw"
done
for vm in seed-on sparse-on; do virsh_at a1 start $vm; done

image a1 "$IMAGES/quorum.raw"
define a1 shareable --disk "$IMAGES/shareable.qcow2" --disk "$IMAGES/quorum.raw,format=raw,shareable=on,cache=none"

image a1 "$SHARED/data.qcow2" 128M 100
inode=$(stat -c %i "$SHARED/data.qcow2")
boot a1 mixed --disk "$IMAGES/mixed.qcow2" --disk "$SHARED/data.qcow2,cache=none"

on a1 install -d -o libvirt-qemu "$IMAGES/4f2c"
image a1 "$IMAGES/4f2c/disk"
boot a1 instance --disk "$IMAGES/4f2c/disk,format=qcow2,cache=none" --serial "pty,log.file=$IMAGES/4f2c/console.log"

boot a1 vnc --graphics "vnc,listen=$(address a1)" --video vga

# This disk is only in the persistent definition.
boot a1 pending --disk "$IMAGES/pending.qcow2"
virsh_at a1 attach-disk pending "$IMAGES/pending-extra.qcow2" vdb --subdriver qcow2 --config

# The daemon first sees this VM while it is shut off.
start_lifeboat
define a1 volume --disk source.pool=default,source.volume=volume.qcow2,driver.type=qcow2
eventually is_current a1
virsh_at a1 start volume

remember a1
evacuate_all
expect_output "$(address b1)" virsh_at b1 domdisplay vnc
expect_arrived b1 seed-on seed-off sparse-on sparse-off shareable mixed instance vnc pending volume
for vm in sparse-on sparse-off; do
    expect_below "MiB allocated for $vm" "$(on b1 du -m "$IMAGES/$vm.raw" | cut -f1)" 32
done
expect_equal "inode of the shared disk" "$(stat -c %i "$SHARED/data.qcow2")" "$inode"
expect_below "MiB sent, without the shared disk and the holes" "$(sent_mib)" 100
