#!/bin/bash
# A guest that writes to a qcow2 overlay and a raw disk is protected, evacuated and restored with deltas only. Then
# its host loses power, it is recovered, and the host boots again.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1,b2
load_hooks
image a1 "$IMAGES/base.qcow2" 128M 16
on a1 qemu-img create -q -f qcow2 -F qcow2 -b "$IMAGES/base.qcow2" "$IMAGES/db.qcow2"
head -c 64M /dev/urandom >"$WORK/own"
on a1 qemu-io -f qcow2 -c "write -q -s $WORK/own 32M 64M" "$IMAGES/db.qcow2"
image a1 "$IMAGES/log.raw" 64M 32
boot_guest a1 db 2 --disk "$IMAGES/db.qcow2" --disk "$IMAGES/log.raw"
virsh_at a1 autostart db
install_gate a1
start_lifeboat
eventually is_current a1
original=$(chains a1 db)

protect db --to b2 --every 1h
expect_round '.sent_bytes > 96 * 1048576'
write_live a1 db 7
protect db
expect_round '.sent_bytes >= 1048576 and .sent_bytes <= 3 * 1048576'
has_chains a1 db "$original"
lifeboat replicas

# Memory takes about 70 MiB on the link, and the disks would take 96 more.
write_live a1 db 8
remember a1
before=$(sent_mib)
plan
expect_planned db b2
expect_json plan '.vms[0].bytes < 110 * 1048576'
evacuate 0
expect_below "MiB sent by the evacuation" $(($(sent_mib) - before)) 100
expect_guest_well db 1
eventually has_chains b2 db "$original"
expect_same_disks b2 db 1M
eventually replica_says db 'length == 1 and .[0].host == "b2" and .[0].replica_host == "a1" and .[0].age_s != null'

write_live b2 db 9
remember b2
before=$(sent_mib)
lifeboat restore --yes
expect_below "MiB sent by the restore" $(($(sent_mib) - before)) 100
expect_guest_well db 1
eventually has_chains a1 db "$original"
expect_same_disks a1 db 1M
eventually replica_says db 'length == 1 and .[0].host == "a1" and .[0].replica_host == "b2" and .[0].age_s != null'
# Every bitmap and replica was trusted.
for host in a1 b2; do expect_no_output 'in full' cat "$(host_path $host /spawn/lifeboat.log)"; done

oldest=$(last_write db vdb)
protect db --verify
expect_round '.repaired_bytes == 0'
expect_exit 1 lifeboat_at b1 recover --from A --source-is-off
lab power-cut a1
forget_consoles db
eventually is_lost b1 a1
lifeboat_at b1 recover --from A --dry-run
expect_refusal 'add --source-is-off' lifeboat_at b1 recover --from A
for host in b1 b2; do expect_nothing vms_at $host; done
eventually misses b2 a1
lifeboat_at b1 recover --from A --source-is-off
expect_recovery_point db "$oldest"
expect_same_disks b2 db 1M
expect_exit 1 lifeboat_at b1 recover --from A db --source-is-off

diverged=$(sha256sum <"$(host_path a1 "$IMAGES/log.raw")")
boot_host a1
eventually expect_only_at b2 db running
expect_guest_well db 1
expect_equal "the diverged disk" "$(sha256sum <"$(host_path a1 "$IMAGES/log.raw")")" "$diverged"
expect_no_output 'a1: ' lab console db
expect_output enable virsh_at b2 dominfo db
eventually is_ready a1
await_contact
await_replica b2 db
protect db
lifeboat unprotect db
expect_equal "replica files" "$(on a1 find "$IMAGES" -name '*lifeboat-replica*')" ''
