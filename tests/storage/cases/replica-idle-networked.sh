#!/bin/bash
# An unchanged VM whose disk is on a network file system stays current without rounds. A write gets a round even if that
# file system does not show it. FUSE stands in for NFS.
. "$(dirname "$0")/../lib/case.sh"
[[ -e /dev/fuse ]] || skip "this machine has no FUSE"
lab_up A=a1 B=b1
load_hooks
on a1 mkdir /var/lib/libvirt/exported
lab spawn a1 bindfs -- bindfs -f /var/lib/libvirt/exported "$IMAGES"
eventually on a1 findmnt -t fuse,fuse.bindfs "$IMAGES"
tiny_vm a1 db
mark a1 db 6
start_lifeboat
eventually is_current a1
protect db --to B --every 1s

is_idle() {
    (($(date -d "$(latest_point b1 db)" +%s) < EPOCHSECONDS - 6))
    replica_says db '.[0].age_s < 3'
}

PATIENCE=60 eventually is_idle
on a1 touch -r "$IMAGES/db.qcow2" "$SHARED/time"
lab kill a1 lifeboat STOP
mark a1 db 7
on a1 touch -r "$SHARED/time" "$IMAGES/db.qcow2"
lab kill a1 lifeboat CONT
eventually has_mark b1 "$(replica_file b1 db.qcow2)" 7
