#!/bin/bash
# A guest that rewrites the same blocks takes no other VM's recovery points, and is replicated and evacuated.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
limit_space b1 64
for vm in db log; do tiny_vm a1 $vm; done
start_lifeboat
eventually is_current a1
guest_io a1 db 0 'write -q -P 9 0 16M' flush
guest_io a1 log 0 'write -q -P 9 0 16M' flush
marked_point a1 log 1 --to B --every 1h
for byte in 1 2 3 4; do
    guest_io a1 db 0 "write -q -P $byte 0 2M"
    marked_point a1 db $byte --to B --every 1h --keep-recent 9
done
free_mib() { on b1 df -m --output=avail "$IMAGES" | tail -n 1; }
leave_free() { on b1 rm -f "$IMAGES/ballast" && on b1 fallocate -l $(($(free_mib) - $1))M "$IMAGES/ballast"; } # MIB

# The guest's write counter then says that the whole disk has changed.
rewrite() { # BYTE
    for _ in {1..8}; do guest_io a1 log 0 "write -q -P $1 8M 2M" flush; done
    eventually replica_says log '.[0].pending_bytes >= 16 * 1048576'
}

# An export would take space itself.
expect_count() { says a1 points "[.points[] | select(.name == \"db\")] | length == $1"; }

echo "== the estimate fits only without the other VM's points"
leave_free 10
rewrite 2
protect log
has_mark b1 "$(replica_file b1 log.qcow2)" 2
expect_count 4

echo "== changes that need the space of the oldest point"
leave_free 6
guest_io a1 log 0 'write -q -P 4 0 3M' flush
protect log
expect_count 3
expect_output 'of db: its file system is almost full' daemon_log b1

echo "== the estimate does not fit at all"
leave_free 9
rewrite 5
lifeboat evacuate --from A --to B --vm log --yes
eventually has_no_overlay b1 log
has_mark b1 "$IMAGES/log.qcow2" 5
expect_count 3

echo "== changes that cannot fit delete nothing"
leave_free 4
guest_io a1 db 0 'write -q -P 5 0 16M' flush
expect_refusal 'not enough disk space' lifeboat protect db --wait
expect_count 3
