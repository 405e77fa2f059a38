#!/bin/bash
# A local block device is replicated, running or not, and is recovered as a file.
. "$(dirname "$0")/../lib/case.sh"
losetup --find >/dev/null || skip "this machine has no loop devices"
lab_up A=a1 B=b1
device volume a1
boot a1 db --disk "type=block,source.dev=$IMAGES/volume,driver.type=raw,cache=none"
start_lifeboat
eventually is_current a1
protect db --to B --every 1h
virsh_at a1 destroy db
protect db
on a1 qemu-io -f raw -c 'write -q -P 6 4M 1M' "$IMAGES/volume"
protect db
expect_round '.sent_bytes == 1048576'
virsh_at a1 start db
protect db
write_live a1 db 7
protect db
expect_round '.compared == false and .sent_bytes == 1048576'
before=$(contents a1 "$IMAGES/volume")
lose b1 a1
recover_at b1 --from A
expect_json recover 'any(.vms[0].warnings[]; contains("block device"))'
eventually expect_state b1 db running
expect_equal "disk of db" "$(contents b1 "$(active_disk b1 db)")" "$before"
