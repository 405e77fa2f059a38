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
settle
# The source syncs this directory before it sends a VM, and again between undefining it and its commit.
arm a1 2 /var/lib/libvirt/qemu/save
start_evacuation
eventually tripped a1
expect_state a1 db ''
blackout b1
disarm a1
boot_hosts b1
eventually expect_only_at b1 db 'shut off'
expect_bootable b1 db 7
