#!/bin/bash
# After an evacuation or a recovery, the recovery points on the VM's new host are copied, which takes hours for a large
# disk. Rounds go on meanwhile, and stay incremental through the merge that follows.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
wrap_qemu_img "while [[ \$* == convert*.whole-* && -e $SHARED/slow ]]; do sleep 0.1; done"
image a1 "$IMAGES/base.qcow2" 16M
overlay a1 "$IMAGES/db.qcow2" "$IMAGES/base.qcow2"
image a1 "$IMAGES/log.raw" 16M
boot a1 db --disk "$IMAGES/db.qcow2,discard=unmap" --disk "$IMAGES/log.raw,discard=unmap"
start_lifeboat
eventually is_current a1
marked_point a1 db 1 --to B --every 1h --keep-recent 20
first=$(latest_point a1 db)

change() { # HOST COMMAND...
    local disk
    for disk in 0 1; do guest_io "$1" db $disk "${@:2}" flush; done
}

round() { # HOST REPLICA_HOST COMPARED
    local disk top
    lifeboat_at "$1" protect db --wait --json >"$WORK/protect.json"
    expect_round ".compared == $3"
    for disk in db.qcow2 log.raw; do
        top=$(virsh_at "$1" domblklist db | grep -o "$IMAGES/$disk.*")
        expect_equal "replica of $disk" "$(contents "$2" "$(replica_file "$2" $disk)")" "$(contents "$1" "$top")"
    done
}

echo "== an evacuation"
touch "$SHARED/slow"
evacuate_all
turn_around
change b1 'write -q -P 2 8M 1M' 'discard -q 1M 1M'
round b1 a1 false
change b1 'write -q -P 3 8M 1M'
round b1 a1 false
change b1 'write -q -P 4 9M 64k'
expect_output lifeboat-overlay disk_of b1 db
rm "$SHARED/slow"
eventually has_no_overlay b1 db
round b1 a1 false
expect_equal "the first point" "$(exported_mark b1 db --at "$first")" 1

echo "== a recovery"
touch "$SHARED/slow"
lose a1 b1
recover_at a1 --from B db
boot_host b1
all_ready
change a1 'write -q -P 5 8M 1M'
await_replica a1 db
lifeboat_at a1 protect db --wait
change a1 'write -q -P 6 8M 1M'
round a1 b1 false

echo "== a migration is blocked with its reason, and stops no round"
is_blocked() { grep points-copying <<<"$(lifeboat_at a1 plan --from A --to B 2>&1 || true)"; }
eventually is_blocked
eventually doctor_says a1 points-copying
expect_refusal points-copying lifeboat_at a1 evacuate --from A --to B --deadline 10s --yes
expect_refusal 'stays protected' lifeboat_at a1 unprotect db --yes
change a1 'write -q -P 8 8M 1M'
round a1 b1 false
for id in $(lifeboat_at a1 status --json | jq -r '.evacuations[] | select(.state != "cancelled") | .id'); do lifeboat_at a1 cancel "$id"; done

echo "== the VM is shut off on its overlays, and their host is lost"
change a1 'write -q -P 7 8M 1M'
virsh_at a1 destroy db
round a1 b1 true
expect_output lifeboat-overlay disk_of a1 db
rm "$SHARED/slow"
lose b1 a1
recover_at b1 --from A db
eventually has_no_overlay b1 db
[[ $(state b1 db) == running ]] || virsh_at b1 start db
for disk in db.qcow2 log.raw; do has_mark b1 "$IMAGES/$disk" 7; done
