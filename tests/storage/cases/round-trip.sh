#!/bin/bash
# VMs that return replace their own earlier copies with current data, and reuse their base image.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
image a1 "$IMAGES/base.qcow2" 64M 32
for vm in on off; do
    overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/base.qcow2"
    seed_iso a1 "$IMAGES/$vm.iso"
    define a1 $vm --disk "$IMAGES/$vm.qcow2" --disk "$IMAGES/$vm.iso,device=cdrom"
done
virsh_at a1 start on
start_lifeboat
remember a1
evacuate_all
expect_intact b1 on off

write_live b1 on 7
scribble b1 "$IMAGES/off.qcow2"
remember b1
turn_around
before=$(sent_mib)
evacuate_all
expect_arrived a1 on off
expect_below "MiB sent back, without the base image" $(($(sent_mib) - before)) 32
expect_equal "files set aside or left incomplete" "$(on a1 find "$IMAGES" -name '*.lifeboat-kept-*' -o -name '*.lifeboat-part')" ''
