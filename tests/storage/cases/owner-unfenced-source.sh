#!/bin/bash
# The destination loses power at the commit, and the VM is unfenced at its source. The destination gives up its copy when it returns.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
local_vm a1 db --metadata genid_enable=yes
before=$(genid a1 db)
join_cluster
protect_once a1 B db
freeze_at_handover a1 db
eventually is_fenced a1 db b1
lose a1 b1
lifeboat cancel
expect_start_refused a1 db
# b1 may have run the VM, but asks a1 before it starts it again.
lifeboat unfence db --yes
virsh_at a1 start db
[[ $(genid a1 db) != "$before" ]] || fail "db has kept its generation ID"
write_live a1 db 5

boot_host b1
eventually expect_state b1 db ''
expect_starts b1 db 1
expect_runs_with a1 db 5
eventually owned_by b1 db a1
await_contact
await_replica a1 db
lifeboat protect db --wait
expect_protected a1 db b1 6
