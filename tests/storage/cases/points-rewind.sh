#!/bin/bash
# A recovery from an earlier point boots on the replica's own file, without a copy. All other points stay what they were,
# and the operator can choose again, also without a copy.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/base.qcow2" 16M
overlay a1 "$IMAGES/db.qcow2" "$IMAGES/base.qcow2"
image a1 "$IMAGES/log.raw" 16M
boot a1 db --disk "$IMAGES/db.qcow2" --disk "$IMAGES/log.raw"
join_cluster
eventually is_current a1
disks=(db.qcow2 log.raw) times=() was=()

point() { # CHANGE
    local disk
    for disk in 0 1; do
        if [[ $1 == write* ]]; then guest_io a1 db $disk "$1" flush; fi
    done
    [[ $1 == write* ]] || virsh_at a1 blockresize db vda "$1"
    protect db --to B --every 1h --keep-recent 9
    times+=("$(latest_point a1 db)")
    was+=("$(contents a1 "$IMAGES/db.qcow2") $(contents a1 "$IMAGES/log.raw")")
}

expect_points() {
    local index files
    expect_equal "the points" "$(points_at b1 db | xargs)" "${times[*]}"
    for index in "${!times[@]}"; do
        mapfile -t files < <(lifeboat_at b1 export db --at "${times[index]}" --json | jq -r '.files[]')
        expect_equal "point $index" "$(contents b1 "${files[0]}") $(contents b1 "${files[1]}")" "${was[index]}"
        on b1 rm "${files[@]}"
    done
}

expect_runs_from() { # INDEX
    expect_only_at b1 db running
    eventually has_no_overlay b1 db
    expect_equal "the disks" "$(contents b1 "$IMAGES/db.qcow2") $(contents b1 "$IMAGES/log.raw")" "${was[$1]}"
}

for change in 'write -q -P 1 1M 70k' 'write -q -P 2 9M 1M' 'write -q -z 1M 1M' 4M 24M 'write -q -P 3 9220k 512'; do
    point "$change"
done
inodes=$(for disk in "${disks[@]}"; do on b1 stat -c %i "$(replica_file b1 "$disk")"; done)

lifeboat recover db --replace --at "${times[1]}" --yes
expect_equal "the disks' inodes" "$(on b1 stat -c %i "${disks[@]/#/$IMAGES/}")" "$inodes"
expect_runs_from 1
expect_points
# The disk that a1 has kept is of another size.
lifeboat protect db --wait

echo "== the operator chooses again, once in the middle of a round"
lab wan set --rate 1mbit
head -c 3M /dev/urandom >"$SHARED/noise"
guest_io b1 db 1 "write -q -s $SHARED/noise 0 3M"
lifeboat protect db --every 1s
eventually on b1 test -e "$IMAGES/log.raw.lifeboat-scratch.qcow2"
for index in 4 0 4 5; do
    inodes=$(on b1 find "$IMAGES" -name '*.whole-*' -printf '%i\n')
    lifeboat recover db --replace --at "${times[index]}" --yes
    for disk in "${disks[@]}"; do grep -x "$(on b1 stat -c %i "$IMAGES/$disk")" <<<"$inodes"; done
    expect_runs_from "$index"
done
expect_points
