#!/bin/bash
# Rounds, test recoveries and migrations follow each other for MINUTES (default 60) on the same daemons and carriers.
# Their memory, descriptors, threads and files must not grow.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
join_cluster
load_hooks
for vm in db web mover; do tiny_vm a1 $vm; done
eventually is_current a1
lifeboat policy db --ready-timeout 1s
protect db web mover --to B --every 2s
daemons=$(cat "$(host_path a1 /spawn/lifeboat.pid)" "$(host_path b1 /spawn/lifeboat.pid)")

# Prints "HOST-FIGURE VALUE" for each figure, of all processes of the binary together.
sample() {
    local host
    for host in a1 b1; do
        # shellcheck disable=SC2016 # The host's shell expands it.
        on $host sh -c 'for pid in $(pgrep -x lifeboat); do
                grep -E "^(RssAnon|Threads):" "/proc/$pid/status"
                echo "Descriptors: $(ls "/proc/$pid/fd" | wc -l)"
            done
            echo "Files: $(find /var/lib/lifeboat /run/lifeboat "$0" | wc -l)"
            echo "StateKiB: $(du -sk --apparent-size /var/lib/lifeboat | cut -f 1)"' "$IMAGES" |
            awk -v host=$host '{ sum[$1] += $2 } END { for (name in sum) print host "-" name, sum[name] }'
    done
}

move() { # FROM TO
    lifeboat evacuate --from "$1" --to "$2" --vm mover --yes
    guest_io "${2,}1" mover 0 "read -q -P $byte 8M 1M"
}

# A daemon remembers 2,000 events, and the cycles alone would take the whole hour to make so many.
for host in a1 b1; do
    until (($(lifeboat_at $host events --json | wc -l) >= 2000)); do
        seq 200 | on $host xargs -P 8 -I NUMBER "$LB" protect db --resume >/dev/null
    done
done

began=$SECONDS cycle=0
while ((SECONDS - began < ${MINUTES:-60} * 60)); do
    byte=$((cycle++ % 255 + 1))
    echo "== cycle $cycle, after $((SECONDS - began)) s"
    for vm in db web mover; do mark a1 $vm $byte; done
    protect db web
    expect_replica_equals a1 "$IMAGES/db.qcow2" b1
    # These guests have no system, so their copies boot and never answer.
    test_recovery db >/dev/null || true
    expect_json test '.vms[0].data_age_s != null'
    has_no_test_copies b1
    sample | sed "s/^/$cycle /" >>"$WORK/samples"
    move A B
    move B A
    sample | sed "s/^/$cycle /" >>"$WORK/samples"
done
expect_equal "the daemons" "$(cat "$(host_path a1 /spawn/lifeboat.pid)" "$(host_path b1 /spawn/lifeboat.pid)")" "$daemons"
for host in a1 b1; do has_no_alarm $host; done
cp "$WORK/samples" "$LOGS/soak.samples"

# The first third fills caches and bounded lists. Work in progress only adds files, descriptors and threads, so their
# least value counts. Memory rises and falls by a tenth all the time, so its mean counts.
((cycle >= 9)) || fail "$cycle cycles are too few to compare; raise MINUTES"
echo "== the second and the last third"
awk -v cycles="$cycle" '
    $1 > cycles / 3 {
        key = $2 SUBSEP ($1 > cycles * 2 / 3)
        if (!(key in least) || $3 < least[key]) least[key] = $3
        sum[key] += $3
        count[key]++
        names[$2]
    }
    function value(name, third) {
        return name ~ /RssAnon/ ? int(sum[name, third] / count[name, third]) : least[name, third]
    }
    END {
        for (name in names) {
            before = value(name, 0)
            after = value(name, 1)
            grows = after > (name ~ /RssAnon|KiB/ ? before * 1.05 : before + 4)
            print name, before, after, grows ? "GROWS" : ""
            failed += grows
        }
        exit failed
    }' "$WORK/samples" | sort
