#!/bin/bash
# A missing mount loses no recovery point and gets no file, and what is deleted stays deleted after a power cut.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
for vm in db web; do tiny_vm a1 $vm; done
start_lifeboat
eventually is_current a1
for byte in 1 2 3; do marked_point a1 db $byte --to B --every 1h --keep-recent 9; done

echo "== an empty mount point"
mkdir "$SHARED/bare"
on b1 mount --bind "$SHARED/bare" "$IMAGES"
mark a1 db 4
expect_refusal 'mount or repair that storage' lifeboat protect db --wait
eventually doctor_says a1 'mount or repair that storage'
expect_refusal 'mount or repair that storage' lifeboat protect web --to B --wait
expect_no_images b1
on b1 umount -l "$IMAGES"
lifeboat protect db --wait
expect_marks b1 db '1 2 3 4'

echo "== an export to another file system"
file=$(lifeboat_at b1 export db --output /etc/lifeboat --json | jq -er '.files[0]')
blackout b1
boot_host b1
all_ready
has_mark b1 "$file" 4

echo "== a replica that is really gone"
on b1 rm "$(replica_file b1 db.qcow2)"
expect_refusal 'lifeboat unprotect' lifeboat protect db --wait
lifeboat unprotect db --yes
expect_output 'of db: the protection has ended' daemon_log b1
expect_no_images b1
for byte in 5 6; do marked_point a1 db $byte --to B --every 1h --keep-recent 9; done
expect_marks b1 db '5 6'

echo "== a power cut after unprotect"
settle
lifeboat unprotect db --yes
blackout b1
boot_host b1
expect_no_images b1
