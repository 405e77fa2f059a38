#!/bin/bash
# Each site has its own file server at the same path, and the destination has an old copy of a volume.
# The old copy is neither used nor lost: an aborted migration restores it, and a complete one keeps it aside.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
for host in a1 b1; do
    echo "shared_filesystems = [ \"$IMAGES\" ]" >>"$(host_path $host /etc/libvirt/qemu.conf)"
    lab libvirtd $host stop
    eventually test -e "$(host_path $host /spawn/libvirtd.exit)"
    lab libvirtd $host start
done
image a1 "$IMAGES/db.qcow2" 64M 48
there=$(host_path b1 "$IMAGES/db.qcow2")
cp "$(host_path a1 "$IMAGES/db.qcow2")" "$there"
cp "$there" "$WORK/old"
virsh_at b1 pool-refresh default
define a1 db --disk source.pool=default,source.volume=db.qcow2,driver.type=qcow2,cache=none
configure 50
sed -i 's/^copy_storage = .*/copy_storage = true/' "$(config a1)" "$(config b1)"
start_lifeboat
virsh_at a1 start db
write_live a1 db 7
remember a1
expect_exit 1 qemu-img compare -q "$WORK/before/db/vda" "$WORK/old"

plan
# The disk takes over three minutes at this rate.
lab wan set --rate 2mbit
start_evacuation
eventually expect_output Copy virsh_at a1 blockjob db vda --raw
lifeboat cancel --abort
lab wan set --rate 400mbit
eventually cmp "$WORK/old" "$there"
expect_exit 1 compgen -G "$there.lifeboat-kept-*"
expect_intact a1 db

evacuate_all
expect_arrived b1 db
cmp "$WORK/old" "$there".lifeboat-kept-*
