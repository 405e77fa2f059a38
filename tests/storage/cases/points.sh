#!/bin/bash
# Each recovery point stays what the disk was: through pruning, resizing, a power cut, a migration and a full disk.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1 C=c1
load_hooks
limit_space c1 64
for vm in db log; do local_vm a1 $vm; done
join_cluster
declare -A was=()

point() { # VM [options]
    guest_io a1 "$1" 0 flush
    protect "$@"
    was[$1$(latest_point a1 "$1")]=$(contents a1 "$IMAGES/$1.qcow2")
}

expect_points() { # HOST VM
    local time times
    times=$(points_of "$1" "$2" | grep .)
    for time in $times; do
        expect_equal "point $time" "$(point_contents "$1" "$2" "$time")" "${was[$2$time]}"
    done
}
count() { points_of a1 "$1" | wc -l; }

eventually is_current a1
point db --to B --every 1h --keep-recent 2 --keep-daily 2
first=$(latest_point a1 db)
for change in 'write -q -P 1 1M 70k' 'write -q -z 1M 1M' 2M 48M 'write -q -P 2 40M 4k' 'write -q -P 3 1028k 512'; do
    if [[ $change == write* ]]; then guest_io a1 db 0 "$change"; else virsh_at a1 blockresize db vda "$change"; fi
    point db
    expect_points b1 db
done
expect_output "$first" points_of a1 db
# Midnight adds one.
expect_below "points" "$(count db)" 6

echo "== a power cut with a kept copy"
lifeboat policy db --ready-timeout 1s
expect_exit 1 lifeboat recover --test db --at "$first" --keep
write_live a1 db 4
point db
lab power-cut b1
boot_host b1
await_cluster
eventually has_no_test_copies b1
expect_points b1 db

echo "== a full disk"
point log --to C --every 1h --keep-recent 50
for _ in {1..9}; do
    write_noise a1 log
    point log
done
expect_below "points" "$(count log)" 9
expect_replica_equals a1 "$IMAGES/log.qcow2" c1
point log --keep-space 10MiB
eventually says a1 points '[.points[] | select(.name == "log")] | length == 3'
expect_points c1 log

echo "== a group"
protect db log --together
eventually have_one_instant a1 db log
all_run_at a1 db log

echo "== a migration to the replica's host"
lifeboat evacuate --from A --to B --vm db --yes
write_live b1 db 9
eventually has_no_overlay b1 db
expect_equal "the first point" "$(point_contents b1 db "$first")" "${was[db$first]}"

lifeboat unprotect log --yes
expect_equal "files at c1" "$(on c1 ls -A "$IMAGES")" ''
