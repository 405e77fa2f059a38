#!/bin/bash
# The destination loses power after the commit, before its daemon has seen the guest run. Its disks are the newest, so
# it owns the VM, and the source refuses to start it.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
local_vm a1 db
policy a1 db '<policy max-downtime-ms="5000"/>'
join_cluster
# libvirt finds the hook when it starts.
lab power-cut a1
boot_host a1
await_cluster
protect_once a1 B db
freeze_at_handover a1 db
eventually is_fenced a1 db handed_over
virsh_at b1 resume db
write_live b1 db 7
lose a1 b1
expect_start_refused a1 db

boot_host b1
for host in a1 b1; do eventually owned_by $host db b1; done
eventually is_fenced a1 db b1
expect_start_refused a1 db
await_release b1 db
start_unless_running b1 db
eventually expect_only_at b1 db running
eventually expect_runs_with b1 db 7
expect_protected b1 db a1 8
