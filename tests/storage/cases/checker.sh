#!/bin/bash
# The lab's guest and `lab check`, on which the other tests rely, detect damaged disks.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1
for vm in undone stale; do
    lab vm boot a1 $vm --memory 96 --disk 1 --verify shared --beat 100 --pass 500
    expect_guest_well $vm 1
done

dd if=/dev/zero of="$SHARED/undone.img" bs=4k count=1 conv=notrunc,fsync status=none
eventually guest_says undone '.corrupt > 0'
virsh_at a1 destroy undone

# An older copy is consistent in itself; only the write numbers of two boots reveal it.
virsh_at a1 destroy stale
cp "$SHARED/stale.img" "$WORK/older.img"
virsh_at a1 start stale
expect_guest_well stale 2
virsh_at a1 destroy stale
cp "$WORK/older.img" "$SHARED/stale.img"
virsh_at a1 start stale
eventually guest_says stale '.boots == 3'
expect_json guest '.corrupt > 0'
