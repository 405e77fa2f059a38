#!/bin/bash
# A point boots without a copy although a disk has been added since, and although the points are still being copied after
# the last recovery. All points and the replaced instances' disks stay what they were.
# SEED and STEPS choose the random recoveries at the end.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
# A slow copy has its image open. A recovery that waited for one would never end.
wrap_qemu_img "while [[ \$* == convert*lifeboat-replica-* && -e $SHARED/slow && \$HOSTNAME == b1 ]]; do timeout 1 $(command -v qemu-img) convert -r 4k \"\${@:2}\"; done"
image a1 "$IMAGES/base.qcow2" 16M
overlay a1 "$IMAGES/db.qcow2" "$IMAGES/base.qcow2"
image a1 "$IMAGES/log.raw" 16M
image a1 "$IMAGES/new.qcow2" 16M
boot a1 db --disk "$IMAGES/db.qcow2" --disk "$IMAGES/log.raw"
join_cluster
eventually is_current a1
times=() states=() replaced=()

change() { # HOST COMMAND
    local disk
    for disk in 0 1; do guest_io "$1" db $disk "$2" flush; done
}
digests() { # HOST FILE...
    local file
    for file in "${@:2}"; do contents "$1" "$file"; done | cut -d' ' -f1 | xargs
}
disks_of() { virsh_at "$1" domblklist db | grep -o "$IMAGES/.*"; } # HOST
digests_of_disks() {                                               # HOST
    local -a files
    mapfile -t files < <(disks_of "$1")
    digests "$1" "${files[@]}"
}
# An overlay may be merged meanwhile.
present() { eventually digests_of_disks "$1" && cat "$WORK/polled"; } # HOST
point() { # COMMAND
    change a1 "$1"
    protect db --to B --every 1h --keep-recent 9
    times+=("$(latest_point a1 db)") states+=("$(present a1)")
}
go_back() { # INDEX
    hold b1 define
    lifeboat recover db --replace --at "${times[$1]}" --yes &
    await_held b1 define
    # A write through the monitor ignores the pause in which a merge begins, so QEMU could lose it.
    hold b1 merge
    release b1 define
    wait $!
    expect_only_at b1 db running
    expect_equal "the disks" "$(present b1)" "${states[$1]}"
    change b1 "write -q -P $((20 + ${#replaced[@]})) 9M 2M"
    replaced+=("$(present b1)")
    release b1 merge
}
expect_all_kept() {
    local index digest file files kept
    rm -f "$SHARED/slow"
    eventually has_no_overlay b1 db
    expect_equal "the merged disks" "$(present b1)" "${replaced[-1]}"
    expect_nothing on b1 find "$IMAGES" -links +1 '(' -name db.qcow2 -o -name log.raw -o -name '*.whole-*' ')'
    for index in "${!times[@]}"; do
        mapfile -t files < <(lifeboat_at b1 export db --at "${times[index]}" --json | jq -r '.files[]')
        expect_equal "point $index" "$(digests b1 "${files[@]}")" "${states[index]}"
        on b1 rm "${files[@]}"
    done
    kept=$(for file in $(on b1 find "$IMAGES" -name '*.lifeboat-kept-[0-9]*' -o -name 'new.*'); do contents b1 "$file"; done)
    for digest in $(xargs <<<"${replaced[*]::${#replaced[@]}-1}"); do
        grep -q "^$digest " <<<"$kept" || fail "a replaced disk was not kept"
    done
}

point 'write -q -P 1 1M 70k'
point 'write -q -z 1M 1M'
point 'write -q -P 3 9220k 512'
virsh_at a1 attach-disk db "$IMAGES/new.qcow2" vdc --subdriver qcow2 --persistent
point 'write -q -P 4 9M 1M'

echo "== a disk has been added, and then the operator chooses again"
touch "$SHARED/slow"
go_back 1
go_back 3
go_back 0
expect_refusal 'Failed to get "write" lock' virsh_at b1 blockcommit db vdb --active --pivot
expect_refusal 'still being copied' lifeboat_at b1 export db --at "${times[2]}"

echo "== rounds go on meanwhile"
lifeboat_at b1 protect db --wait
expect_equal "the new replica" "$(digests a1 "$(replica_file a1 db.qcow2)" "$(replica_file a1 log.raw)")" "${replaced[-1]}"

echo "== the guest cannot write while QEMU maps an overlay for its merge"
hold b1 merge-begun
rm "$SHARED/slow"
await_held b1 merge-begun
expect_state b1 db paused
release b1 merge-begun
expect_all_kept
eventually expect_state b1 db running

echo "== a point on a whole image that has another disk"
touch "$SHARED/slow"
go_back 2
expect_all_kept

echo "== random choices, with seed ${SEED:=1}"
for step in $(seq "${STEPS:-8}"); do
    RANDOM=$(cksum <<<"$SEED $step" | cut -d' ' -f1)
    touch "$SHARED/slow"
    go_back $((RANDOM % ${#times[@]}))
    ((RANDOM % 3)) || expect_all_kept
done
expect_all_kept
