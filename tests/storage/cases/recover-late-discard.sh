#!/bin/bash
# The source loses power during a live migration. Discarding the partial copy is slow, so the protocol repeats that order.
# One repetition runs after each step of the recovery, and none removes the VM. Nor does a late inventory end the recovery.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/discards.sh
. "$lib/discards.sh"
lab_up A=a1 B=b1
lose_in_migration
# The discards of one VM run one after the other.
discard_once() {
    let_one_pass b1 discard
    await_held b1 discard
}

hold b1 discard
hold b1 define
lab spawn b1 recover -- "$LB" recover --from A --source-is-off
await_held b1 discard
# The order is repeated every 0.7 s, by the event loop that also answers this command.
for _ in {1..10}; do
    sleep 0.8
    says b1 status '.hosts != []'
done
discard_once

echo "== after the promotion"
await_held b1 define
discard_once
has_mark b1 "$IMAGES/db.qcow2" 7

echo "== after the definition, which the protocol has not seen yet"
hold b1 inventory
release b1 define
eventually has_no_replica
discard_once
expect_state b1 db 'shut off'
# Lists that lack the VM come every 3 s meanwhile.
sleep 10
release b1 inventory
expect_spawned_exit b1 recover 0
expect_no_output 'not defined' cat "$(host_path b1 /spawn/recover.log)"
says b1 status '[.recoveries[].name] == ["db"]'
runs_with_mark b1 db 7

echo "== after the boot"
discard_once
runs_with_mark b1 db 7
release b1 discard
expect_recovered_for_good

echo "== its next migration cleans up as usual"
eventually says a1 report '.evacuation.state == "done"'
turn_around
evacuate_all
eventually runs_with_mark a1 db 7
