#!/bin/bash
# The copy of a large backing image continues where it was after a link cut and a power cut of the replica's host.
# The source does not read it again, not even after a restart of its daemon.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
large_image a1 "$IMAGES/base.qcow2" 500
overlay a1 "$IMAGES/db.qcow2" "$IMAGES/base.qcow2"
boot a1 db --disk "$IMAGES/db.qcow2"
join_cluster
lifeboat config set replication.ceiling=96Mbit/s
eventually lists a1 db a1

has() { (($(on b1 du -m "$IMAGES/.base.qcow2.lifeboat-part" | cut -f1) >= $1)); } # MIB
daemon_read_mib() {
    on a1 cat "/proc/$(on a1 pgrep -of "^$LB node")/io" | awk '/^rchar/ { print int($2 / 1048576) }'
}

hold a1 read-ahead
lifeboat protect db --to B --every 1h
eventually has 250
eventually replica_says db '.[0] | .time_left_s > 5 and .pending_bytes < 300 * 1048576'
lab wan cut
eventually is_lost a1 b1
lab wan heal
eventually has 380
blackout b1
boot_host b1
# The image is complete, and the daemon has not begun to read the guest's disk.
await_held a1 read-ahead
# Starting again at each of the two would read over 1,000 MiB.
expect_below "MiB read for an image of 500" "$(daemon_read_mib)" 700
release a1 read-ahead
eventually replica_says db '.[0].age_s != null'
expect_equal "the copy" "$(checksum b1 "$IMAGES/base.qcow2")" "$(checksum a1 "$IMAGES/base.qcow2")"

stop_daemon a1
start_daemon a1
await_contact
protect db
expect_below "MiB read after a restart" "$(daemon_read_mib)" 100
expect_replica_equals a1 "$IMAGES/db.qcow2" b1
