#!/bin/bash
# VMs name their disks through symbolic links. Protected or not, they return to the files that the links lead to.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
for vm in guarded plain; do
    image a1 "$IMAGES/layers/$vm"
    on a1 ln -s "layers/$vm" "$IMAGES/$vm.0"
    boot a1 "$vm" --disk "$IMAGES/$vm.0,format=qcow2"
done
start_lifeboat
eventually is_current a1
protect guarded --to B --every 1h
evacuate_all
eventually has_no_overlay b1 guarded
for vm in guarded plain; do mark b1 "$vm" 7; done
lifeboat_at b1 protect guarded --wait
remember b1

lifeboat restore --yes
expect_intact a1 guarded plain
for vm in guarded plain; do
    expect_equal "the link of $vm" "$(on a1 readlink "$IMAGES/$vm.0")" "layers/$vm"
    has_mark a1 "$IMAGES/layers/$vm" 7
done
protect guarded
expect_arrived a1 guarded plain
