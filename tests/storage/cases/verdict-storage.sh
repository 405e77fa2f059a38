#!/bin/bash
# The verdict is not good if the replica's host cannot write, or if a disk was left out after the last test. A VM is
# recovered on another host then. Removing a lost host hides neither its VMs nor its name.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/survival.sh"
FS=ext4 lab_up A=a1 B=b1,b2
for host in "${HOSTS[@]}"; do guest_bridge "$host" 1; done
image a1 "$IMAGES/spare.qcow2"
echo_vm a1 db 10
tiny_vm a1 data "<disk type='file'><driver type='qcow2'/><source file='$IMAGES/spare.qcow2'/><target dev='vdb' bus='virtio'/></disk>"
join_cluster
eventually is_current a1
lifeboat evacuate --from a1 --to B --vm data --yes
lifeboat restore --yes
lifeboat policy db --address 192.0.2.10/24 --ready tcp:7
lifeboat policy data --ready-timeout 1s
mark a1 data 7
protect_once a1 b1 db data
expect_exit 1 test_recovery
eventually expect_fates a1 'data bad recovers test-failed' 'db good recovers'
expect_refusal 'no disk vdz' lifeboat protect data --exclude-disks vdz
replica_says data '.[0].last_test.outcome == "failed"'
lifeboat protect data --exclude-disks vdb --wait
eventually expect_fates a1 'data warning recovers test-overdue' 'db good recovers'

echo "== no host can write"
for host in b1 b2; do read_only $host "$IMAGES"; done
eventually expect_fates a1 {data,db}' bad recovers storage-unwritable'
for host in b1 b2; do writable $host "$IMAGES"; done

echo "== the replica's host is full"
fill b1 "$IMAGES" 4
eventually expect_fates a1 {data,db}' warning recovers replica-copied'
lose b1 a1
lifeboat_at b2 remove a1 --yes
eventually expect_fates b2 {data,db}' bad unknown host-removed'
says b2 status 'any(.evacuations[]; .from == ["a1"] and .initiator == "a1") and any(.evacuations[]; .to == ["A"])'
recover_at b2 --from a1
eventually echoes b2 10
has_mark_now b2 data 7
