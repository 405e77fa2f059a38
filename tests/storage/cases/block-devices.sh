#!/bin/bash
# A block device that both hosts reach is shared. Another device at the same path is written only if the policy says so.
. "$(dirname "$0")/../lib/case.sh"
losetup --find >/dev/null || skip "this machine has no loop devices"
lab_up A=a1 B=b1

device shared a1 b1
for vm in unknown copied-on copied-off; do
    device $vm a1
    device $vm b1
done
for vm in shared unknown copied-on copied-off; do
    define a1 $vm --disk "type=block,source.dev=$IMAGES/$vm,driver.type=raw,cache=none"
    [[ $vm != copied-* ]] || policy a1 $vm '<policy><disk target="vda" storage="copy"/></policy>'
    [[ $vm == *-off ]] || virsh_at a1 start $vm
done
untouched=$(checksum b1 "$IMAGES/unknown")
start_lifeboat
remember a1
plan
expect_blocked unknown sharing-unknown
evacuate 1
expect_intact a1 unknown
expect_equal "checksum of the unknown device" "$(checksum b1 "$IMAGES/unknown")" "$untouched"
expect_arrived b1 shared copied-on copied-off
for vm in copied-on copied-off; do on b1 test -b "$IMAGES/$vm"; done
