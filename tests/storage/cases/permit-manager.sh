#!/bin/bash
# A manager moves a protected VM within its site while the WAN is cut: live, and cold with a copy of its disk. A move to
# a host without its daemon is refused, and so is a start from an outdated disk, even a newly made one.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
join_cluster
load_hooks
local_vm a1 db
protect_once a1 B db
eventually owned_by a2 db a1
migrate() { # FROM TO
    on "$1" virsh -q -c qemu:///system migrate db "qemu+tcp://$2/system" --live --persistent --copy-storage-all
}

stop_daemon a2
expect_exit 1 migrate a1 a2 2>"$WORK/refusal"
expect_output 'daemon of this host does not answer' cat "$WORK/refusal"
expect_state a1 db running
start_daemon a2
await_cluster

lab wan cut
eventually misses a1 b1
migrate a1 a2
write_live a2 db 7
eventually owned_by a1 db a2

virsh_at a2 destroy db
expect_start_refused a1 db
expect_output 'differ from those on a2' cat "$WORK/refusal"
on a2 cp "$IMAGES/db.qcow2" "$WORK/backup"
virsh_at a2 start db
write_live a2 db 8
virsh_at a2 destroy db

on a1 touch "$IMAGES/db.qcow2"
expect_start_refused a1 db
on a1 rm "$IMAGES/db.qcow2"
on a2 cat "$WORK/backup" | on a1 dd of="$IMAGES/db.qcow2" status=none
on a1 truncate -s +16M "$IMAGES/db.qcow2"
expect_start_refused a1 db
expect_output 'differ from those on a2' cat "$WORK/refusal"

echo "== the manager moves the original aside, and copies it"
on a2 mv "$IMAGES/db.qcow2" "$IMAGES/db.qcow2.moved"
on a2 cat "$IMAGES/db.qcow2.moved" | on a1 dd of="$IMAGES/db.qcow2" status=none
virsh_at a1 start db
expect_runs_with a1 db 8
on a2 mv "$IMAGES/db.qcow2.moved" "$IMAGES/db.qcow2"
expect_start_refused a2 db
expect_output 'a1 has it' cat "$WORK/refusal"

lab wan heal
eventually owned_by b1 db a1
expect_protected a1 db b1 9
has_no_alarm b1

echo "== the original is gone, so only an operator can accept the copy"
virsh_at a1 destroy db
virsh_at a1 undefine db
on a1 rm "$IMAGES/db.qcow2"
expect_start_refused a2 db
expect_output 'lifeboat unfence' cat "$WORK/refusal"
lifeboat_at a2 unfence db --yes 2>"$WORK/warning"
expect_output 'those on a1 may be newer' cat "$WORK/warning"
virsh_at a2 start db
expect_protected a2 db b1 10

echo "== its new host is lost before the next round, so the disk that it left behind is newer than the replica"
lifeboat_at a2 protect db --pause
on a2 cat "$WORK/backup" | on a1 dd of="$IMAGES/db.qcow2" status=none
migrate a2 a1
eventually owned_by b1 db a1
lose b1 a1
expect_output 'replica was made on a2' lifeboat_at b1 recover db --from a1 --dry-run
