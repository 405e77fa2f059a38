#!/bin/bash
# Site A is off. B and C each have a replica and cannot reach each other. Neither recovers the VM until the operator
# names the silent site.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1 C=c1
local_vm a1 db
join_cluster
protect_once a1 B db
lab link b1 down
eventually misses a1 b1
write_live a1 db 7
protect_once a1 C db
lose c1 a1

expect_blocked_by() { # HOST SILENT_HOST
    for host in a1 "$2"; do eventually misses "$1" "$host"; done
    expect_exit 1 recover_at "$1" --from A
    expect_json recover "[.vms[].outcome] == [\"blocked\"] and (.vms | tostring | contains(\"$2\") and contains(\"--without\"))"
    expect_state "$1" db ''
}
expect_blocked_by b1 c1
expect_blocked_by c1 b1
recover_at c1 --from A --without B
expect_runs_with c1 db 7

echo "== B learns of the recovery, and tells A while C is silent"
lab link b1 up
eventually owned_by b1 db c1
expect_exit 1 recover_at b1 --from A db
lab link c1 down
boot_host a1
eventually owned_by a1 db c1
lab link c1 up
eventually expect_only_at c1 db running
expect_starts a1 db 1
expect_starts b1 db 0
expect_starts c1 db 1
