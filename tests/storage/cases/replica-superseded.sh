#!/bin/bash
# A VM goes back to a recovery point on a host that is not its replica's. The replica that this leaves behind is deleted,
# and its recovery point stays. The disk that the VM's former host has kept makes way for a backing image.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1 C=c1
load_hooks
tiny_vm a1 db
join_cluster
eventually lists a1 db a1
marked_point a1 db 1 --to B --every 1h --keep-recent 3
first=$(latest_point a1 db)
marked_point a1 db 2
mark a1 db 3
protect db --to C
eventually expect_marks b1 db '1 2'

lifeboat recover db --replace --at "$first" --yes
eventually has_no_overlay b1 db
has_mark b1 "$(disk_of b1 db)" 1
eventually replica_says db 'map([.host, .replica_host]) == [["b1", "a1"]]'
eventually says a1 owners '.vms[] | select(.name == "db") | .standbys == ["a1"]'
eventually expect_marks c1 db 3

lifeboat_at b1 protect db --wait
expect_refusal 'leave out --seed' lifeboat_at b1 protect db --to a1 --seed
virsh_at b1 snapshot-create-as db nightly --disk-only
PATIENCE=60 lifeboat_at b1 protect db --wait
kept=$(on a1 find "$IMAGES" -name 'db.qcow2.lifeboat-kept-*')
has_mark a1 "$kept" 3
on a1 grep -r "$kept" /var/lib/lifeboat/definitions
