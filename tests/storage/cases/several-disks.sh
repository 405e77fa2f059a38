#!/bin/bash
# A guest with three disks runs on while their data waits for a thin link, and QEMU runs no block job for them.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
disks=()
for index in 1 2 3; do
    image a1 "$IMAGES/db$index.qcow2" 32M 16
    disks+=(--disk "$IMAGES/db$index.qcow2")
done
boot_guest a1 db 3 "${disks[@]}"
start_lifeboat
remember a1
plan
lab wan set --rate 1mbit
start_evacuation
is_copying() { (($(sent_mib) >= 1)); }
eventually is_copying
expect_guest_well db 1
virsh_at a1 qemu-monitor-command db query-jobs | jq -e '.return == []'
lab wan set --rate 400mbit
eventually expect_only_at b1 db running
expect_guest_well db 1
expect_same_disks b1 db 1M
