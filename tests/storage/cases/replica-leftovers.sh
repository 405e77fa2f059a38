#!/bin/bash
# A crash can leave a migration's temporary overlay beside a disk. It neither blocks a replica nor gets into one.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
disk=$IMAGES/db.qcow2
leftover=$disk.lifeboat-overlay.qcow2
image a1 "$disk"
define a1 db --disk "$disk"
remember a1
start_lifeboat
eventually is_current a1

echo "== the VM leaves with its replica"
protect db --to B --every 1h
overlay a1 "$leftover" "$disk"
evacuate_all
turn_around
eventually replica_says db 'length == 1 and .[0].replica_host == "a1" and .[0].age_s != null'
on b1 qemu-img convert -O raw "$disk" "$WORK/disk"
on a1 qemu-img compare "$(replica_file a1 db.qcow2)" "$WORK/disk"

echo "== it leaves with a full copy, and is then protected towards its former host"
lifeboat unprotect db
overlay b1 "$leftover" "$disk"
overlay b1 "$leftover.lifeboat-incomplete-1" "$disk"
evacuate_all
turn_around
protect db --to B
expect_same_disks a1 db
