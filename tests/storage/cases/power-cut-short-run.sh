#!/bin/bash
# A shut-off VM is started, overwrites a block, and loses power at once. ext4 then has that write, but not the file's new
# time. The write reaches the replica all the same, and survives an evacuation.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
needs_real_power_cuts
load_hooks
disk=$IMAGES/db.raw
image a1 "$disk" 16M 15
boot a1 db --disk "$disk,format=raw,cache=none"
virsh_at a1 destroy db
join_cluster
protect_once a1 B db
stamp=$(on a1 stat -c %y "$disk")
settle

virsh_at a1 start db
mark a1 db 7
blackout a1
boot_host a1
has_mark a1 "$disk" 7
expect_equal "time of the disk" "$(on a1 stat -c %y "$disk")" "$stamp"
await_cluster
await_release a1 db
eventually lifeboat protect db --wait
has_mark b1 "$(replica_file b1 db.raw)" 7
lifeboat evacuate db --to B --yes
has_mark b1 "$disk" 7
