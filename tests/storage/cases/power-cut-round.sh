#!/bin/bash
# A replica's host loses power just before a sync of a round, from its delta to its pruning. The last confirmed point or
# a later one stays, each listed point equals the disk at its time, and the next round works.
#
# SYNCS lists the syncs to cut at, by number, or is "all". A number after "p" counts only the syncs of the oldest point,
# to which only pruning writes. By default the case cuts at every sixth sync, and in the pruning.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
tiny_vm a1 db
use_tripwire
join_cluster
eventually lists a1 db a1
terms=(db --to B --every 1h --keep-recent 1 --keep-daily 2) written=() version=0 cuts=0

change() {
    version=$((version + 1))
    guest_io a1 db 0 "write -q -P $((version % 255 + 1)) $((version * 148 % 7000))k 260k" flush
    on a1 qemu-img convert -U -O qcow2 "$IMAGES/db.qcow2" "$SHARED/version-$version"
    written[version]=$(date -u +%FT%T.%3NZ)
}

expect_points() { # OLDEST_VERSION_OF_THE_LATEST
    local time times file was=0 seen=''
    times=$(points_at b1 db)
    for time in $times; do
        for ((was = version; was > 1; was--)); do [[ ${written[was]} > $time ]] || break; done
        file=$(exported b1 db --at "$time")
        on b1 qemu-img compare -q "$file" "$SHARED/version-$was" || fail "the point of $time is not version $was"
        on b1 rm "$file"
        seen+=" $was"
    done
    echo "versions$seen"
    if [[ "$seen " != ' 1 '* ]] || ((was < $1)); then fail "a point is lost; b1 has the versions$seen"; fi
}

# Pruning goes on after the round has been confirmed.
is_pruned() { expect_below "points" "$(points_at b1 db | wc -l)" 4; }

round() {
    change
    protect "${terms[@]}"
    eventually is_pruned
}

has_tripped_or_ended() { # EXIT_FILE
    tripped b1 || { test -e "$1" && is_pruned; }
}

for _ in 1 2 3; do round; done
arm b1 1000
round
syncs b1 | cat -n
count=$(syncs b1 | wc -l)
case ${SYNCS:-} in
    '') SYNCS="$(seq 2 6 "$count") p1" ;;
    all) SYNCS="$(seq "$count") p1 p2" ;;
esac

for step in $SYNCS; do
    change
    part=/
    [[ $step != p* ]] || part=$(on b1 find "$IMAGES" -name '*.undo-*' | sort | sed -n 1p | grep .)
    arm b1 "${step#p}" "$part"
    lab spawn a1 "round-$step" -- "$LB" protect "${terms[@]}" --wait
    eventually has_tripped_or_ended "$(host_path a1 "/spawn/round-$step.exit")"
    blackout b1
    if where=$(tripped b1); then cuts=$((cuts + 1)); fi
    echo "== sync $step: ${where:-after the round}"
    disarm b1
    lab wan cut
    boot_host b1
    eventually points_at b1 db
    expect_points $((version - 1))
    lab wan heal
    all_ready
    # The repetition of the failed round must not meet the next change.
    await_replica a1 db
    round
done
# The number of syncs varies a little from round to round.
expect_below "half of the steps, of which $cuts have cut at a sync" $(($(wc -w <<<"$SYNCS") / 2)) "$cuts"

echo "== both hosts, after protect --wait"
change
protect "${terms[@]}"
blackout a1 b1
boot_host b1
eventually points_at b1 db
expect_points "$version"
