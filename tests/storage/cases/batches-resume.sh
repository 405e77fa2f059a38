#!/bin/bash
# The copy of a running guest's linked clone is cut by the death of each daemon, and continues from its position. The
# guest changes its disk in between.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
disk=$IMAGES/db.qcow2
image a1 "$IMAGES/base.qcow2" 256M 2
on a1 qemu-img create -q -f qcow2 -F qcow2 -b "$IMAGES/base.qcow2" "$disk"
head -c 128M /dev/urandom >"$SHARED/noise"
on a1 qemu-io -c "write -q -s $SHARED/noise 16M 128M" "$disk"
boot a1 db --disk "$disk"
configure 40
# It would hide data that is sent twice.
for host in a1 b1; do printf '\n[deduplication]\ncache = "2MiB"\n' >>"$(config $host)"; done
start_lifeboat
plan
has_arrived() { (($(du -m "$(host_path b1 "$IMAGES/.db.qcow2.lifeboat-part")" | cut -f1) >= $1)); } # MIB
start_evacuation

echo "== the source's daemon is killed"
eventually has_arrived 40
lab kill a1 lifeboat KILL
guest_io a1 db 0 'write -q -P 7 17M 4k' 'write -q -z 1M 64k' flush
start_daemon a1

echo "== the destination's daemon is restarted, and the disk is shrunk and grown again"
eventually has_arrived 90
stop_daemon b1
eventually virsh_at a1 blockresize db vda 80M
virsh_at a1 blockresize db vda 256M
guest_io a1 db 0 'write -q -P 8 200M 4k' flush
remember a1
start_daemon b1
expect_arrived b1 db
expect_below "MiB sent for the first 90 of the disk" "$(sent_mib)" 125
