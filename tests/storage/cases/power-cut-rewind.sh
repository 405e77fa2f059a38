#!/bin/bash
# A replica's host loses power just before a sync of a recovery from an earlier point. The VM then boots from that point,
# and every other point is what it was.
#
# SYNCS lists the syncs to cut at, by number from the first of the replica's record or files, or is "all". The default is every third.
# With AGAIN=yes, the VM has already been recovered on that host, so it boots on an overlay of a whole image. With
# AGAIN=soon, that image is not complete yet.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
load_hooks
use_tripwire
wrap_qemu_img "while [[ \$* == convert*.whole-* && -e $SHARED/slow ]]; do sleep 0.1; done"
join_cluster

# Gives the VM four points, and prints the time of the second. Its guest keeps running until it is replaced.
prepare() { # VM
    local byte
    {
        tiny_vm a1 "$1"
        eventually lists a1 "$1" a1
        for byte in 1 2 3 4; do marked_point a1 "$1" $byte --to B --every 1h --keep-recent 9; done
        if [[ ${AGAIN:-} ]]; then
            [[ $AGAIN != soon ]] || touch "$SHARED/slow"
            lifeboat recover "$1" --replace --at "$(points_at b1 "$1" | sed -n 3p)" --yes
            [[ $AGAIN == soon ]] || eventually has_no_overlay b1 "$1"
        fi
    } >&2
    points_at b1 "$1" | sed -n 2p
}

expect_recovered() { # VM
    eventually expect_only_at b1 "$1" running
    rm -f "$SHARED/slow"
    eventually has_no_overlay b1 "$1"
    has_mark b1 "$(disk_of b1 "$1")" 2
    expect_marks b1 "$1" '1 2 3 4'
    # After a cut that follows the recovery, the second recovery keeps a further overlay.
    [[ ${AGAIN:-} != soon ]] || has_mark b1 "$(on b1 find "$IMAGES" -name "$1.*overlay.qcow2.lifeboat-kept-*" | sort | sed -n 1p)" 3
}

# Otherwise each cut would take longer than the one before it.
remove() { # VM
    await_rest b1 "$1"
    lifeboat_at b1 unprotect "$1" --yes
    virsh_at b1 destroy "$1"
    virsh_at b1 undefine "$1"
}

time=$(prepare v0)
arm b1 1000
lifeboat recover v0 --replace --at "$time" --yes
syncs b1 | cat -n
[[ ${AGAIN:-} ]] && ends=lifeboat/replicas || ends=lifeboat-replica
read -r first last < <(syncs b1 | awk -v ends="$ends" '/lifeboat[-\/]replica/ && !first { first = NR } $0 ~ ends { last = NR } END { print first, last }')
expect_recovered v0
[[ ${SYNCS:-} != all ]] || SYNCS=$(seq $((last - first + 2)))

for step in ${SYNCS:-$(seq 1 3 $((last - first + 2)))}; do
    time=$(prepare "v$step")
    arm b1 $((first - 1 + step))
    lab spawn a1 "recover-$step" -- "$LB" recover "v$step" --replace --at "$time" --yes
    eventually tripped b1
    blackout b1
    echo "== sync $step: $(tripped b1)"
    disarm b1
    boot_host b1
    all_ready
    eventually test -e "$(host_path a1 "/spawn/recover-$step.exit")"
    eventually says a1 status 'all(.operations[]; .state | test("active|cancelling") | not)'
    [[ $(state b1 "v$step") == running ]] || lifeboat recover "v$step" --replace --at "$time" --yes
    expect_recovered "v$step"
    remove "v$step"
done
