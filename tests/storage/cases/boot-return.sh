#!/bin/bash
# A restarted VM that passes its trial start and then cannot boot runs at its source again, with all that it had.
# Its replica and recovery points survive, and it can leave later.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/points.sh"
lab_up A=a1 B=b1
export CONFINE=no
refuse_boots b1
load_hooks

join_cluster
precious_vm a1 kept
tiny_vm a1 plain
mark a1 plain 7
virsh_at a1 snapshot-create-as plain before
eventually is_current a1
lifeboat protect kept --to B --every 1h --keep-recent 5 --wait
mark a1 kept 8
for vm in kept plain; do echo "<uuid>$(virsh_at a1 domuuid $vm | head -n 1)"; done >"$SHARED/refuse"

echo '== both go back'
declare -A before
for vm in kept plain; do before[$vm]=$(virsh_at a1 domid $vm); done
lifeboat evacuate --from A --to B --restart always --deadline 10s --yes --detach
runs_again() { [[ $(state a1 "$1") == running && $(virsh_at a1 domid "$1") != "${before[$1]}" ]]; } # VM
for vm in kept plain; do
    eventually runs_again $vm
    eventually says a1 report "tostring | contains(\"no licence for $vm\")"
done
lifeboat cancel "$(jq -r .evacuation.id "$WORK/report.json")"
for vm in kept plain; do
    eventually expect_only_at a1 $vm running
    eventually owned_by b1 $vm a1
done
expect_bootable a1 kept 8
has_mark_now a1 plain 7
expect_equal "snapshots of plain" "$(virsh_at a1 snapshot-current plain --name)" before

echo '== the replica and its points'
# The destination may still be discarding the live attempt that was cancelled.
eventually expect_nothing on b1 find "$IMAGES" -name '*overlay*' -o -name kept.qcow2 -o -name plain.qcow2
has_mark b1 "$(replica_file b1 kept.qcow2)" 8
# A round may have followed its boot.
(expect_marks b1 kept '7 8') 2>/dev/null || expect_marks b1 kept '7 8 8'
mark a1 kept 9
await_rest a1 kept
lifeboat protect kept --wait
has_mark b1 "$(replica_file b1 kept.qcow2)" 9

echo '== the next restart'
rm "$SHARED/refuse"
# The destination remembers a failed boot for some minutes.
stop_daemon b1
start_daemon b1
all_ready
lifeboat evacuate --from A --to B --vm kept --restart always --deadline 10s --yes
eventually has_no_overlay b1 kept
expect_bootable b1 kept 9
expect_equal "the first point" "$(exported_mark b1 kept --at "$(points_at b1 kept | sed -n 1p)")" 7
mark b1 kept 10
lifeboat_at b1 protect kept --wait
has_mark a1 "$(replica_file a1 kept.qcow2)" 10
