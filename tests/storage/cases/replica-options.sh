#!/bin/bash
# A replica starts from a carried copy, is paused and resumed, and follows a ceiling for the time of day.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
disk=$IMAGES/db.qcow2
image a1 "$disk" 48M 40
on a1 cp "$disk" "$SHARED/carried"
boot a1 db --disk "$disk"
mark a1 db 7
start_lifeboat
eventually is_current a1

echo "== a seed"
expect_refusal 'put the carried copy there' lifeboat protect db --to B --every 1s --seed --wait
on b1 cp "$SHARED/carried" "$disk"
# Another site must not have a file of a confined host overwritten.
expect_refusal 'is confined; rename' lifeboat protect db --to B --every 1s --seed --wait
stop_daemon b1
sed -i 's/^enforce = true/enforce = false/' "$(config b1)"
sync_config b1
# Once the daemon is back, a retry could take the seed at any moment.
on b1 qemu-img create -q -f qcow2 -F qcow2 -b "$disk" "$IMAGES/clone.qcow2"
start_daemon b1
await_contact
expect_refusal 'is the backing file of' lifeboat protect db --to B --every 1s --seed --wait
on b1 rm "$IMAGES/clone.qcow2"
protect db --keep-weekly 4 --keep-monthly 6
expect_below "MiB sent" "$(sent_mib)" 8
expect_json protect '.replicas[0].keep | .weekly == 4 and .monthly == 6'
expect_replica_equals a1 "$disk" b1
on b1 test ! -e "$disk"
first=$(points_at b1 db | sed -n 1p)

echo "== a pause outlasts the daemon"
lifeboat protect db --pause
stop_daemon a1
start_daemon a1
eventually is_ready a1
mark a1 db 8
eventually replica_says db '.[0] | .paused and .age_s >= 6'
has_mark b1 "$(replica_file b1 db.qcow2)" 7
expect_refusal 'add --resume' lifeboat protect db --wait
protect db --resume --every 1h
has_mark b1 "$(replica_file b1 db.qcow2)" 8
expect_output "$first" points_at b1 db

echo "== a schedule"
# shellcheck disable=SC2016 # The dollar is sed's.
edit_config a1 '$a [replication]\nschedule = ["00:00-24:00 8Mbit/s"]'
write_noise a1 db
protect db
expect_round '.sent_bytes >= 8 * 1048576 and .duration_ms >= 6000'
