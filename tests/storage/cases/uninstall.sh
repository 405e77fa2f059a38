#!/bin/bash
# The package's removal script leaves VMs as they would be without Lifeboat, even after a crash in mid-round.
# A VM that may run elsewhere is not made to start. The data that stays is named.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
packaging=$(dirname "$0")/../../../node/packaging
for vm in db busy off lost; do tiny_vm a1 "$vm"; done
tiny_vm b1 far
on a1 touch "$IMAGES/old.qcow2.lifeboat-kept-1"
virsh_at a1 autostart lost
start_lifeboat
for host in a1 b1; do eventually is_current "$host"; done
protect db busy off lost --to B --every 1h
FROM=B protect far --to A --every 1h --keep-recent 1

prerm() { # ARGUMENT
    sed "s|/usr/bin/lifeboat|$LB|g; /apparmor-include/d" "$packaging/debian/prerm" >"$SHARED/prerm"
    on a1 sh "$SHARED/prerm" "$1" 2>&1
}
autostart() { virsh_at a1 dominfo "$1" | awk '$1 == "Autostart:" { print $2 }'; }
bitmaps() { virsh_at a1 qemu-monitor-command "$1" '{"execute":"query-named-block-nodes"}' | jq '[.return[]."dirty-bitmaps"[]?] | length'; }
stored_bitmaps() { on a1 qemu-img info --output=json "$IMAGES/$1.qcow2" | jq '."format-specific".data.bitmaps | length'; }
expect_refusal 'the daemon is running' lifeboat cleanup

echo "== a test copy, a round that has stalled, and what a migration leaves"
mark b1 far 1
lifeboat_at b1 policy far --ready-timeout 1s
FROM=B test_recovery far --keep || expect_json test '.vms[0].outcome == "failed"'
expect_output lifeboat-test vms_at a1
guest_io a1 busy 0 'write -q -s /dev/urandom 0 16M'
hold a1 read-ahead
lifeboat protect busy
await_held a1 read-ahead
lab kill a1 lifeboat KILL
lifeboat carrier --stop
virsh_at a1 backup-dumpxml busy
before=$(chains a1 db)
virsh_at a1 snapshot-create-as db --disk-only --no-metadata --diskspec "vda,file=$IMAGES/db.qcow2.lifeboat-overlay.qcow2"
mark a1 db 9
for vm in db off; do
    virsh_at a1 metadata "$vm" urn:lifeboat:autostart:1 --key lifeboat-autostart --set '<on/>' --live --config
done
# Without the hook, as on a host whose libvirt has lost it, the bitmap stays in the image.
rm "$(host_path a1 /etc/libvirt/hooks/qemu.d/lifeboat)"
virsh_at a1 'destroy off --graceful; destroy lost --graceful'
expect_below "bitmaps of off" 0 "$(stored_bitmaps off)"
expect_below "bitmaps of db" 0 "$(bitmaps db)"
fences=$(echo "$(host_path a1 /run/lifeboat)"/gate-*/fences.json)
jq --arg id "$(virsh_at a1 domuuid lost)" '.vms[$id] = ["lost", "displaced"]' "$fences" >"$WORK/fences"
cp "$WORK/fences" "$fences"

expect_equal "output of an upgrade" "$(prerm upgrade)" ''
virsh_at a1 backup-dumpxml busy
prerm remove | tee "$WORK/output"
for text in "$IMAGES/.far.qcow2.lifeboat-replica-*" old.qcow2.lifeboat-kept-1 /var/lib/lifeboat node.key \
    'The replica of db stays on b1' 'lost: another host may have it'; do
    expect_output "$text" cat "$WORK/output"
done
expect_equal "problems" "$(grep -cE '^ +(db|busy|off|lost): ' "$WORK/output")" 1
expect_equal "autostart" "$(for vm in db busy off lost; do autostart "$vm"; done | xargs)" 'enable disable enable disable'
expect_equal "marks" "$(virsh_at a1 'dumpxml db; dumpxml db --inactive; dumpxml off' | grep -c urn:lifeboat || true)" 0
expect_equal "bitmaps" "$(bitmaps db) $(bitmaps busy) $(stored_bitmaps off)" '0 0 0'
expect_refusal 'no domain backup job' virsh_at a1 backup-dumpxml busy
expect_equal "scratch files" "$(on a1 find "$IMAGES" -name '*scratch*')" ''
has_chains a1 db "$before"
has_mark a1 "$IMAGES/db.qcow2" 9
has_no_test_copies a1
expect_equal "states" "$(for vm in db busy off lost; do state a1 "$vm"; done | xargs)" 'running running shut off shut off'
virsh_at a1 'destroy db --graceful; start db'
for vm in db busy off; do
    virsh_at a1 snapshot-create-as "$vm" before
    virsh_at a1 snapshot-revert "$vm" before
done
