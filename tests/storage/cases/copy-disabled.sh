#!/bin/bash
# With copy_storage = false, a local disk blocks its VM even if the destination has a file at the same path.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
for vm in on off; do
    for host in a1 b1; do image $host "$IMAGES/$vm.qcow2"; done
    define a1 $vm --disk "$IMAGES/$vm.qcow2,cache=none"
done
virsh_at a1 start on
image a1 "$SHARED/shared.qcow2"
seed_iso a1 "$IMAGES/seed.iso"
boot a1 shared --disk "$SHARED/shared.qcow2,cache=none" --disk "$IMAGES/seed.iso,device=cdrom"
configure 400
sed -i 's/^copy_storage = .*/copy_storage = false/' "$(config a1)" "$(config b1)"
start_lifeboat
remember a1
plan
for vm in on off; do expect_blocked $vm copy-disabled; done
evacuate 1
expect_intact a1 on off
expect_arrived b1 shared
