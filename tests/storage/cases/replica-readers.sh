#!/bin/bash
# Two first rounds share a base image that is still on its way. Whatever then reads the replicas, no write is lost.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/base.qcow2" 32M 12
for vm in db web; do
    overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/base.qcow2"
    boot a1 $vm --disk "$IMAGES/$vm.qcow2"
done
lab wan set --rate 20mbit
start_lifeboat
eventually is_current a1
lifeboat protect db --to B --every 1h
eventually expect_output base.qcow2 on b1 ls -A "$IMAGES"
protect web --to B --every 1h

read_replica() { # VM NAME
    lab spawn b1 "$2" -- qemu-io -r -U -c 'sleep 900000' "$(replica_file b1 "$1.qcow2")"
    eventually grep ":$(on b1 stat -c %i "$(replica_file b1 "$1.qcow2")") " /proc/locks
}

echo "== a round reaches the replica's file when the reader has gone"
protect db
read_replica db first
write_live a1 db 5
protect db
on b1 test -e "$(replica_file b1 db.qcow2).backlog"
lab kill b1 first
eventually has_write b1 "$(replica_file b1 db.qcow2)" 5

echo "== a migration does not wait for that"
for vm in db web; do
    read_replica $vm $vm
    write_live a1 $vm 6
done
virsh_at a1 destroy web
evacuate_all
expect_runs_with b1 db 6
has_write b1 "$IMAGES/web.qcow2" 6
