#!/bin/bash
# The source loses power while the destination holds a complete, paused copy on shared storage. The guest might have run
# on and written to its disk, so `recover` must boot the VM instead of resuming that copy.
. "$(dirname "$0")/../lib/case.sh"
NFS=yes lab_up A=a1 B=b1
image a1 "$SHARED/db.qcow2"
boot a1 db --disk "$SHARED/db.qcow2,cache=none"
virsh_at a1 autostart db
policy a1 db '<policy max-downtime-ms="5000"><disk target="vda" storage="shared"/></policy>'
join_cluster
eventually has_standby b1 db b1
write_live a1 db 7
lose_at_handover a1 db

recover_at b1 --from A
expect_runs_with b1 db 7
expect_output 'running (booted)' virsh_at b1 domstate db --reason

boot_host a1
eventually expect_only_at b1 db running
expect_runs_with b1 db 7
expect_starts a1 db 1
expect_starts b1 db 2
