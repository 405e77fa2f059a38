#!/bin/bash
# The source loses power while it migrates a protected VM. One `recover` settles the migration. When the source
# returns, it keeps the writes that never left it, also after it has become the standby host.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
local_vm a1 db
write_live a1 db 1
join_cluster
protect_once a1 B db
lab wan set --rate 1mbit
start_evacuation
eventually expect_state b1 db paused
write_noise a1 db
lab wan cut
write_live a1 db 7
lose b1 a1
lab wan set --rate 400mbit
lab wan heal

recover_at b1 --from A
expect_runs_with b1 db 1

boot_host a1
eventually expect_only_at b1 db running
expect_write_kept a1 db 7
await_cluster
expect_protected b1 db a1 8
expect_write_kept a1 db 7
expect_starts a1 db 1
