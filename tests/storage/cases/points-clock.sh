#!/bin/bash
# A wrong clock neither deletes recovery points nor changes their order, and the running time still ends them.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
tiny_vm a1 db
start_lifeboat
eventually is_current a1
set_clock() {
    blackout b1
    boot_with_clock b1 "$1"
    all_ready
}

marked_point a1 db 1 --to B --every 1h --keep-recent 2 --keep-daily 1
settle

echo "== rounds with the clock ahead, and then behind"
set_clock '@2090-01-01 12:00:00'
for byte in 2 3 4; do marked_point a1 db $byte; done
set_clock '@2016-01-01 12:00:00'
for byte in 5 6 7; do marked_point a1 db $byte; done
expect_equal "the latest point" "$(exported_mark b1 db)" 7
# The first point of each of the three days stays, since no day has passed.
expect_marks b1 db '1 2 5 6 7'
expect_output future lifeboat points db
eventually doctor_says b1 point-in-future
expect_output 'of db: the retention no longer keeps it' daemon_log b1

echo "== the VM leaves its points behind, and their host boots with the clock ahead"
set_clock +0
lifeboat evacuate --from A --to B --yes
eventually has_no_overlay b1 db
eventually says b1 points '.points | map(.host) == ["b1", "b1", "b1", "b1", "b1", "b1", "a1"]'
settle
set_clock +30y
eventually expect_marks b1 db '1 2 5 6 7 7'

echo "== they expire after a day of running time"
blackout b1
echo '{"format":"running-time","version":1,"running_ms":90000000}' >"$(host_path b1 /var/lib/lifeboat/running-time.json)"
boot_host b1
all_ready
eventually expect_marks b1 db ''
expect_output 'of db: its replica has been gone' daemon_log b1
