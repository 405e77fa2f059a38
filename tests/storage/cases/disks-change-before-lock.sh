#!/bin/bash
# An administrator changes a guest's disks after its destination has been prepared, and before libvirt locks the VM.
# That attempt leaves the guest at its source, and a later one brings every write.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/disk-changes.sh"
lab_up A=a1 B=b1
load_hooks
for vm in plain protected; do tiny_vm a1 $vm; done
# libvirt itself refuses a disk that is neither copied nor shared, but not beside one that Lifeboat has found to be shared.
image a1 "$SHARED/attached.qcow2"
boot a1 attached --disk "$SHARED/attached.qcow2,cache=none"
join_cluster
protect_once a1 B protected
for vm in plain attached; do eventually lists a1 $vm a1; done

echo '== a backup takes a snapshot before one attempt, and commits it before the next'
evacuate_until migrate plain
take_snapshot plain
mark a1 plain 1
expect_attempt_fails migrate plain 'disk vda '
await_held a1 migrate
virsh_at a1 blockcommit plain vda --active --pivot --delete
expect_attempt_fails migrate plain 'disk vda '
expect_arrival plain
guest_has_mark b1 plain 1

echo '== a snapshot of a disk that goes to its replica'
evacuate_until migrate protected
mark a1 protected 2
take_snapshot protected
write_live a1 protected 3
expect_attempt_fails migrate protected 'disk vda '
expect_arrival protected
guest_has_mark b1 protected 2
guest_io b1 protected 0 'read -q -P 3 4M 1M'

echo '== the daemon dies while libvirt waits for its check'
evacuate_until locked attached
lab kill a1 lifeboat KILL
eventually expect_output None virsh_at a1 domjobinfo attached
expect_only_at a1 attached running
release a1 locked
hold a1 migrate
start_daemon a1
await_held a1 migrate

echo '== a disk is attached, and the destination has another file at its path'
image b1 "$IMAGES/attached-data.qcow2" 16M
attach_disk attached
guest_io a1 attached 1 'write -q -P 4 8M 1M' flush
expect_attempt_fails migrate attached 'disk vdb was'
on b1 rm "$IMAGES/attached-data.qcow2"
expect_arrival attached
guest_has_mark b1 attached 4 1
expect_nothing on a1 find /run/lifeboat/moves -name '*-wait*'
