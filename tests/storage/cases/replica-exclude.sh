#!/bin/bash
# A disk that is left out is not sent in rounds, and is blank after a recovery. A migration brings all of its data.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/db-scratch.qcow2" 32M 16
image a1 "$IMAGES/web-scratch.raw" 32M 16
local_vm a1 db --disk "$IMAGES/db-scratch.qcow2"
local_vm a1 web --disk "$IMAGES/web-scratch.raw"
join_cluster
eventually is_current a1
expect_blank() { expect_equal "contents of $2" "$(contents "$1" "$2")" "$(head -c 32M /dev/zero | md5sum)"; } # HOST FILE

expect_refusal 'no disk vdc' lifeboat protect db --to B --exclude-disks vdc
expect_refusal 'all of its disks' lifeboat protect db --to B --exclude-disks vda,vdb
replica_says db 'length == 0'
protect db web --to B --every 1h --exclude-disks vdb
expect_below "MiB sent" "$(sent_mib)" 12
guest_io a1 db 1 'write -q -P 3 20M 1M' flush
protect db
expect_round '.sent_bytes == 0 and .compared == false'
protect db --verify
replica_says db '.[0].excluded_disks == ["vdb"]'

echo "== it is taken in, and left out again"
lifeboat protect db --pause
expect_refusal 'add --resume' lifeboat protect db --exclude-disks none
protect db --exclude-disks none --resume
expect_replica_equals a1 "$IMAGES/db-scratch.qcow2" b1
write_live a1 db 7
protect db --exclude-disks vdb
expect_blank b1 "$(replica_file b1 db-scratch.qcow2)"
lifeboat policy db --ready-timeout 1s
expect_refusal disk-blank lifeboat recover --test db
expect_output '1 blank disk' lifeboat points db
lifeboat export db 2>"$WORK/warnings"
expect_output 'db-scratch.qcow2 was left out' cat "$WORK/warnings"
replica_says db '.[0].pending_bytes < 4 * 1048576'

echo "== a migration"
guest_io a1 web 1 'write -q -P 3 20M 1M' flush
remember a1
lifeboat evacuate --from A --to B --vm web --yes
eventually has_no_overlay b1 web
expect_intact b1 web
eventually replica_says web '.[0] | .host == "b1" and .excluded_disks == ["vdb"]'

echo "== a recovery"
lose b1 a1
expect_output disk-blank recover_at b1 --from A db
expect_runs_with b1 db 7
expect_blank b1 "$IMAGES/db-scratch.qcow2"
