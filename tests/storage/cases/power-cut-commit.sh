#!/bin/bash
# The destination of a shut-off VM loses power just as the source undefines it. Each host has one file system.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
FS=ext4 LAYOUT=one lab_up A=a1 B=b1
needs_real_power_cuts
use_tripwire
join_cluster
precious_vm a1 db
virsh_at a1 destroy db
eventually is_current a1
# A long link leaves time to cut before the commit arrives.
lab wan set --rtt 600ms
settle
start_evacuation
deadline=$((SECONDS + PATIENCE))
while [[ -e $(host_path a1 /etc/libvirt/qemu/db.xml) ]]; do
    ((SECONDS < deadline)) || fail "the source has not undefined db"
    sleep 0.01
done
arm b1 1
blackout b1
disarm b1
lab wan set --rtt 10ms
boot_hosts b1
eventually expect_only_at b1 db 'shut off'
expect_bootable b1 db 7
