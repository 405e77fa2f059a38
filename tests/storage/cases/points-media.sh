#!/bin/bash
# An earlier recovery point boots with the CD-ROM image and the kernel that it had, or with an empty drive.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
iso=$IMAGES/install.iso kernel=$IMAGES/kernel
seed_iso a1 "$iso"
on a1 cp "$GUEST/vmlinuz" "$kernel"
image a1 "$IMAGES/db.qcow2" 16M
define a1 db --disk "$IMAGES/db.qcow2" --disk "$iso,device=cdrom" --boot "kernel=$kernel"
virsh_at a1 start db --paused
join_cluster
eventually is_current a1
marked_point a1 db 1 --to B --every 1h --keep-recent 2
first=$(latest_point a1 db)
checksum() { on "$1" cat "$2" | md5sum; }

echo "== the image is ejected, and the kernel replaced"
virsh_at a1 change-media db sda --eject --force --live --config
on a1 sh -c "cp $kernel $kernel.new && echo newer >>$kernel.new && mv $kernel.new $kernel"
marked_point a1 db 2
expect_equal "the kept image" "$(checksum b1 "$iso")" "$(checksum a1 "$iso")"
expect_equal "the new kernel" "$(checksum b1 "$kernel")" "$(checksum a1 "$kernel")"

echo "== without the image, as release 0.2.0 left it, the drive is empty"
on b1 mv "$iso" "$iso.away"
expect_output 'the drive sda will be empty' lifeboat recover db --replace --at "$first" --dry-run
lifeboat policy db --ready-timeout 1s
expect_refusal 'the drive sda will be empty' lifeboat recover --test db --at "$first" --keep
expect_output 'sda - ' sh -c "virsh -q -c '$(libvirt_uri b1)' domblklist lifeboat-test-db | xargs printf '%s '"
lifeboat recover --test --clean
on b1 mv "$iso.away" "$iso"

echo "== the files go with the last point that needs them"
virsh_at a1 change-media db sda "$iso" --insert --live --config
marked_point a1 db 3
third=$(latest_point a1 db)
old_kernel=$(checksum a1 "$kernel")
old_kernels() { on b1 find "$IMAGES" -name 'kernel.lifeboat-point-*' | wc -l; }
expect_equal "earlier kernels" "$(old_kernels)" 1
virsh_at a1 change-media db sda --eject --force --live --config
marked_point a1 db 4
has_no_old_kernel() { expect_equal "earlier kernels" "$(old_kernels)" 0; }
eventually has_no_old_kernel

echo "== a recovery boots with them"
on a1 sh -c "cp $kernel $kernel.new && echo newest >>$kernel.new && mv $kernel.new $kernel"
marked_point a1 db 5
lifeboat recover db --replace --at "$third" --yes
expect_state b1 db running
has_mark b1 "$(disk_of b1 db)" 3
expect_output "$iso" virsh_at b1 domblklist db
booted=$(virsh_at b1 dumpxml db --xpath '//os/kernel/text()')
expect_equal "the kernel" "$(checksum b1 "$booted")" "$old_kernel"
