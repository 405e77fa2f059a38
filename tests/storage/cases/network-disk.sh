#!/bin/bash
# A network disk that both sites reach is not mirrored onto itself, which would undo the guest's writes.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export ALLOW='features = ["disk:network"]'
image a1 "$IMAGES/root.qcow2"
image a1 "$WORK/data.raw" 160M 128
cp "$WORK/data.raw" "$WORK/data.before"
KNOBS=lifeboat.write_kib_s=256 boot_guest a1 db 2 --disk "$IMAGES/root.qcow2" --disk "$(nbd_disk a1 "$WORK/data.raw")"
start_lifeboat
remember a1
evacuate_all
expect_below "MiB sent, without the network disk" "$(sent_mib)" 128
eventually expect_only_at b1 db running
expect_guest_well db 1
expect_same_disks b1 db 1M
cmp -i 1M "$WORK/data.before" "$WORK/data.raw"
