#!/bin/bash
# Cloud images as tools leave them: an overlay given as a volume, a seed ISO that was deleted after the start, and a
# compressed image used directly. Changes made for the migration do not reach the persistent definitions.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
image a1 "$IMAGES/base.qcow2"
overlay a1 "$IMAGES/volume.qcow2" "$IMAGES/base.qcow2"
# Zeros that hide data of the base image must not arrive as holes.
on a1 qemu-io -c 'write -q -P 0 2M 256k' -c 'write -q -z 2560k 256k' "$IMAGES/volume.qcow2"
image a1 "$IMAGES/sparse.raw" 256M
boot a1 volume --disk source.pool=default,source.volume=volume.qcow2,driver.type=qcow2 \
    --disk "$IMAGES/sparse.raw,format=raw,driver.discard=ignore"
virsh_at a1 desc volume --config 'an edit for the next start'
virsh_at a1 dumpxml --inactive volume >"$WORK/volume.xml"

seq 2000000 >"$WORK/text"
on a1 qemu-img convert -c -f raw -O qcow2 "$WORK/text" "$IMAGES/seeded.qcow2"
seed_iso a1 "$IMAGES/seed.iso"
boot a1 seeded --disk "$IMAGES/seeded.qcow2" --disk "$IMAGES/seed.iso,device=cdrom"
remember a1
on a1 rm "$IMAGES/seed.iso"

start_lifeboat
evacuate_all
# libvirt indents metadata anew in every migration.
virsh_at b1 dumpxml --inactive volume | diff -b "$WORK/volume.xml" -
expect_below "MiB allocated for sparse.raw" "$(on b1 du -m "$IMAGES/sparse.raw" | cut -f1)" 16
expect_json plan "any(.. | objects; .source == \"$IMAGES/seeded.qcow2\" and .bytes >= $(stat -c %s "$WORK/text"))"
expect_arrived b1 volume seeded
