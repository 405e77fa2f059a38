#!/bin/bash
# A guest writes 130 MiB during a long live migration, and then one more block. Its host loses power, and the recovered
# disk has all of that.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/db.qcow2" 256M 1
boot a1 db --disk "$IMAGES/db.qcow2" --memory 160
# Random memory makes the migration last two minutes.
randomise_memory a1 db 120
configure 8
start_lifeboat
eventually is_current a1
protect db --to B --every 5s
start_evacuation
eventually sends_memory a1 db

guest_io a1 db 0 'write -q -P 1 64M 130M'
mark a1 db 7
marked=$SECONDS
# A point is dated by its arrival, a moment after its capture.
has_later_point() { replica_says db ".[0].age_s + 6 < $((SECONDS - marked))"; }
eventually has_later_point
sends_memory a1 db
lose b1 a1
recover_at b1 --from A
disk=$(disk_of b1 db)
has_mark b1 "$disk" 7
on b1 qemu-io -r -U -c 'read -q -P 1 64M 130M' "$disk"
