#!/bin/bash
# An unchanged VM stays current without rounds. Every kind of change gets a round, and nothing counts as current that
# the replica's host has not confirmed.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
tiny_vm a1 db
start_lifeboat
eventually is_current a1
protect db --to B --every 1s
replica=$(replica_file b1 db.qcow2)

point_age_s() { echo $((EPOCHSECONDS - $(date -d "$(latest_point b1 db)" +%s))); }
data_age_s() { lifeboat_at b1 replicas --json | jq -e '.replicas[0].age_s'; }
is_idle() { (($(point_age_s) >= $1 && $(data_age_s) < $1 / 2)); } # SECONDS
has_new_point() { [[ $(latest_point b1 db) != "$before" ]]; }
expect_round_after() { # COMMAND...
    eventually is_idle 6
    before=$(latest_point b1 db)
    "$@"
    eventually has_new_point
}

expect_round_after mark a1 db 7
eventually has_mark b1 "$replica" 7
expect_round_after virsh_at a1 autostart db
expect_round_after virsh_at a1 desc db --config changed
expect_round_after scribble b1 "$replica"
eventually expect_replica_equals a1 "$IMAGES/db.qcow2" b1

echo "== the data ages from the loss of its source"
eventually is_idle 12
lab power-cut a1
lost_at=$EPOCHSECONDS
eventually is_lost b1 a1
passed=$((EPOCHSECONDS - lost_at)) point_age=$(point_age_s)
lifeboat_at b1 recover --from A --dry-run --json >"$WORK/recover.json"
expect_json recover ".vms[0].data_age_s | . >= $passed - 1 and . < $point_age"
