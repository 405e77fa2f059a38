#!/bin/bash
# Backing images change, are replaced under a running guest, or belong to a template that leaves.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
local_vm a1 db
for day in 1 2 3; do
    virsh_at a1 snapshot-create-as db day$day --disk-only
    guest_io a1 db 0 "write -q -P $day ${day}M 1M"
done
write_live a1 db 4
image a1 "$IMAGES/golden.qcow2"
define a1 golden --disk "$IMAGES/golden.qcow2"
overlay a1 "$IMAGES/clone.qcow2" "$IMAGES/golden.qcow2"
boot a1 clone --disk "$IMAGES/clone.qcow2"
start_lifeboat
eventually is_current a1
protect db golden --to B --every 1h
move() { lifeboat evacuate --from A --to B --yes --vm "$1"; }

echo "== a round and an evacuation follow a deleted snapshot"
virsh_at a1 snapshot-delete db day1
protect db
expect_replica_equals a1 "$IMAGES/db.day3" b1
virsh_at a1 snapshot-delete db day2
before=$(contents a1 "$IMAGES/db.day3")
move db
expect_equal "disk of db" "$(contents b1 "$IMAGES/db.day3")" "$before"
has_only_its_chain() { expect_equal "files of db" "$(on b1 find "$IMAGES" -name '*db.*' -printf '%f\n' | sort | xargs)" 'db.day3 db.qcow2'; }
eventually has_only_its_chain

echo "== a template's disk stays for its clone"
move golden
eventually test ! -e "$(host_path a1 "/var/lib/lifeboat/outgoing/$(virsh_at b1 domuuid golden).json")"
virsh_at a1 'destroy clone; start clone'

echo "== a replaced base image is not sent"
image a1 "$IMAGES/new.qcow2"
on a1 mv "$IMAGES/new.qcow2" "$IMAGES/golden.qcow2"
is_refused() { plan && expect_blocked clone file-replaced; }
eventually is_refused
expect_exit 1 move clone
expect_only_at a1 clone running
