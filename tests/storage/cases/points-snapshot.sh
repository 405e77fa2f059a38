#!/bin/bash
# A snapshot of a VM that has a temporary overlay stays usable, and the VM still replicates and migrates.
# A replaced instance keeps its snapshots readable, and a disk may shrink on its overlay.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
wrap_qemu_img "while [[ \$* == convert*.whole-* && -e $SHARED/slow && \$HOSTNAME == b1 ]]; do sleep 0.1; done"
join_cluster

snapshot_on_overlay() { # VM [options of snapshot-create-as]
    local byte
    local_vm a1 "$1"
    eventually lists a1 "$1" a1
    for byte in 1 2; do marked_point a1 "$1" $byte --to B --every 1h --keep-recent 9; done
    touch "$SHARED/slow"
    lifeboat recover "$1" --replace --at "$(points_at b1 "$1" | sed -n 1p)" --yes
    mark b1 "$1" 3
    virsh_at b1 snapshot-create-as "$1" first "${@:2}"
    mark b1 "$1" 4
    rm "$SHARED/slow"
    eventually expect_nothing on b1 find "$IMAGES" -name '*.linked-*'
    lifeboat_at b1 protect "$1" --wait
}
go_home() { # VM MARK
    lifeboat_at b1 evacuate --from b1 --to A --vm "$1" --deadline 2m --yes
    lifeboat_at b1 cancel "$(lifeboat_at b1 report --json | jq -r .evacuation.id)"
    eventually has_no_overlay a1 "$1"
    has_mark_now a1 "$@"
}

echo "== an internal snapshot"
snapshot_on_overlay db
eventually doctor_says b1 overlay-in-snapshot
expect_refusal 'delete the snapshot' lifeboat_at b1 unprotect db --yes
virsh_at b1 snapshot-revert db first
has_mark_now b1 db 3
lifeboat_at b1 protect db --wait
has_mark a1 "$(replica_file a1 db.qcow2)" 3
virsh_at b1 snapshot-delete db first
eventually has_no_overlay b1 db
has_mark_now b1 db 3

echo "== a migration that may lose it"
snapshot_on_overlay mail
policy b1 mail "<policy accept-loss='snapshots'/>"
go_home mail 4

echo "== an external snapshot"
snapshot_on_overlay web --disk-only --diskspec "vda,file=$IMAGES/web-top.qcow2"
expect_exit 1 doctor_says a1 'web.qcow2.lifeboat-overlay.qcow2 has the last writes'
go_home web 4

go_back() { # VM
    lifeboat recover "$1" --replace --at "$(points_at b1 "$1" | sed -n 1p)" --yes --json >"$WORK/recover.json"
    expect_json recover 'all(.vms[0].warnings[]; contains("disk-missing") | not)'
    eventually has_no_overlay b1 "$1"
    has_mark_now b1 "$1" 1
}
echo "== going back from an external snapshot, with a temporary overlay and without"
snapshot_on_overlay wiki --disk-only --diskspec "vda,file=$IMAGES/wiki-top.qcow2"
go_back wiki
has_mark b1 "$IMAGES/wiki-top.qcow2" 4
mark b1 wiki 5
virsh_at b1 snapshot-create-as wiki second --disk-only --diskspec "vda,file=$IMAGES/wiki-second.qcow2"
eventually lists b1 wiki b1
go_back wiki
has_mark b1 "$IMAGES/wiki-second.qcow2" 5
eventually doctor_says b1 'wiki-second.qcow2 is an earlier disk'

echo "== a disk that shrinks on its overlay"
image a1 "$IMAGES/log.raw" 32M 0
boot a1 log --disk "$IMAGES/log.raw"
eventually lists a1 log a1
for byte in 1 2; do marked_point a1 log $byte --to B --every 1h --keep-recent 9; done
touch "$SHARED/slow"
lifeboat recover log --replace --at "$(points_at b1 log | sed -n 1p)" --yes
lifeboat_at b1 protect log --wait
virsh_at b1 blockresize log vda 24MiB
mark b1 log 3
rm "$SHARED/slow"
eventually has_no_overlay b1 log
lifeboat_at b1 protect log --wait
has_mark a1 "$(replica_file a1 log.raw)" 3
