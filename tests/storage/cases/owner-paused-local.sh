#!/bin/bash
# The source loses power while the destination holds a complete, paused copy with disks of its own. One `recover` runs
# the VM from that copy, which is newer than the last round.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
local_vm a1 db
policy a1 db '<policy max-downtime-ms="5000"/>'
join_cluster
protect_once a1 B db
write_live a1 db 7
lose_at_handover a1 db

lifeboat_at b1 recover --from A --dry-run --json >"$WORK/recover.json"
expect_json recover '.vms[0].data_age_s > 0'
recover_at b1 --from A
expect_json recover '.vms[0].data_age_s > 0'
expect_runs_with b1 db 7

boot_host a1
eventually expect_only_at b1 db running
await_cluster
expect_protected b1 db a1 8
expect_write_kept a1 db 7
expect_starts a1 db 1
