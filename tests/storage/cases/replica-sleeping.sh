#!/bin/bash
# A protected guest that has suspended itself to memory migrates onto its replica, and arrives awake.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
image a1 "$IMAGES/desk.qcow2" 64M 40
boot a1 desk --disk "$IMAGES/desk.qcow2" --pm suspend_to_mem.enabled=yes
start_lifeboat
eventually is_current a1
# The destination's cache would hide a second copy.
lifeboat policy desk --deduplicate no
protect desk --to B --every 1h
# This is what a guest writes to its ACPI control port.
virsh_at a1 qemu-monitor-command desk --hmp 'o /h 0x604 0x2400'
eventually expect_state a1 desk pmsuspended
protect desk
before=$(sent_mib)
evacuate 0
says a1 report '.arrived[0].attempts == 1'
expect_below "MiB sent" $(($(sent_mib) - before)) 20
eventually expect_output 'status: running' virsh_at b1 qemu-monitor-command desk --hmp 'info status'

echo "== a guest that is restored while paused is replicated, and stays paused"
await_replica b1 desk
mark b1 desk 7
virsh_at b1 'suspend desk; managedsave desk; start desk'
eventually lifeboat_at b1 protect desk --wait
has_mark a1 "$(replica_file a1 desk.qcow2)" 7
expect_state b1 desk paused
virsh_at b1 resume desk
eventually lifeboat_at b1 protect desk --wait
