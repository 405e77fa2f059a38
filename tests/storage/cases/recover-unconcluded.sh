#!/bin/bash
# The source loses power during a migration, and the reservation expires. The VM is recovered before its destination has
# cleaned up after that migration.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
tiny_vm a1 db
write_live a1 db 1
start_lifeboat
protect_once a1 B db
lab wan set --rate 100kbit
start_evacuation
records=/var/lib/lifeboat/incoming
eventually expect_output .json on b1 ls $records

# This makes the clean-up fail, and so keeps the moment open.
read_only b1 $records
lose b1 a1
eventually grep 'clean up after' "$(host_path b1 /spawn/lifeboat.log)"
lab spawn b1 recover -- "$LB" recover --from A --source-is-off
spawned=$(host_path b1 /spawn/recover)
has_taken_over() { [[ -e $spawned.exit ]] || says b1 owners 'any(.vms[]; .name == "db" and all(.owners[]; .host != "a1"))'; }
eventually has_taken_over
writable b1 $records
eventually test -e "$spawned.exit"
[[ $(<"$spawned.exit") == 0 ]] || fail "recover has failed: $(grep . "$spawned.log" | tail -n 3)"
expect_runs_with b1 db 1
