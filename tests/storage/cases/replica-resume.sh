#!/bin/bash
# A first copy continues where it was after a link cut, a restart of the source's daemon and a power cut of the replica's
# host. Meanwhile its guest writes, another tool makes a checkpoint, and a small VM keeps getting recovery points.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/db.qcow2" 384M 380
boot a1 db --disk "$IMAGES/db.qcow2"
tiny_vm a1 web
join_cluster
lifeboat config set replication.ceiling=48Mbit/s
eventually lists a1 web a1
protect web --to B --every 5s

has() { (($(on b1 du -m "$(replica_file b1 db.qcow2)" | cut -f1) >= $1)); } # MIB

lifeboat protect db --to B --every 1h
eventually has 20
write_live a1 db 7
virsh_at a1 checkpoint-create-as db nightly
virsh_at a1 checkpoint-delete db nightly
mark a1 web 8
eventually has_mark b1 "$(replica_file b1 web.qcow2)" 8
eventually replica_says db '.[0] | .age_s == null and .time_left_s > 5 and .pending_bytes < 360 * 1048576'

echo "== the link is cut"
eventually has 150
lab wan cut
eventually is_lost a1 b1
lab wan heal

echo "== the source's daemon is killed"
eventually has 220
lab kill a1 lifeboat KILL
start_daemon a1

echo "== the replica's host loses power"
eventually has 300
lab power-cut b1
boot_host b1

eventually replica_says db '.[0].age_s != null'
# Each attempt reads the rest of the disk ahead. Starting again at each of the three would read over 1,500 MiB.
expect_below "MiB read for a disk of 380" "$(read_mib a1 db)" 1080
expect_replica_equals a1 "$IMAGES/db.qcow2" b1
