#!/bin/bash
# A recovery follows the boot order. One restore then returns the recovered and the restarted VMs, sends only what
# differs, and keeps the disks that have diverged.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
guest_bridge a1 1
guest_bridge b1 1
start_lifeboat
application
counter_vm a1 early 0
image a1 "$IMAGES/big.qcow2" 256M 200
boot a1 big --disk "$IMAGES/big.qcow2"
settle
protect_once a1 B db web big early
lifeboat evacuate --from A --to B --vm early --restart always --yes
write_live a1 big 5
lose b1 a1
recover_at b1 --from A
expect_json recover '[.. | objects | select(.answered_after_ms) | .name] | sort == ["db", "web"]'
echoes b1 11
write_live b1 big 6

before=$(sent_mib)
boot_host a1
await_cluster
eventually expect_state a1 big ''
lifeboat_at b1 restore --dry-run >"$WORK/dry" 2>&1 || true
expect_output br0 cat "$WORK/dry"
guest_bridge a1 1
lifeboat_at b1 restore --yes
for vm in db web big early; do eventually expect_only_at a1 $vm running; done
expect_runs_with a1 big 6
expect_write_kept a1 big 5
expect_below "MiB sent, mostly memory" $(($(sent_mib) - before)) 150
echoes a1 11
expect_protected a1 big b1 7
lifeboat export --kept "$(on a1 find "$IMAGES" -name 'big.qcow2.lifeboat-kept-*')" --output "$SHARED"
has_write a1 "$SHARED"/big.*.export.qcow2 5
