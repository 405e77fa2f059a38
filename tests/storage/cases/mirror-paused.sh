#!/bin/bash
# A disk mirror is paused at the switchover, so that libvirt can neither cancel it nor remove its nodes. That attempt
# fails, but the VM must leave with a later one.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
counter_vm a1 db 24
configure 20
start_lifeboat
plan

monitor() { virsh_at a1 qemu-monitor-command db "$1"; }
pause_when_ready() {
    monitor '{"execute": "query-jobs"}' | jq -e 'any(.return[]; .status == "ready")' || return
    monitor '{"execute": "job-pause", "arguments": {"id": "drive-virtio-disk0"}}' | jq -e .return
}
start_evacuation
deadline=$((SECONDS + PATIENCE))
until pause_when_ready >/dev/null; do ((SECONDS < deadline)) || fail "the mirror was never ready"; done
eventually grep 'is currently paused' "$(host_path a1 /spawn/libvirtd.log)"
eventually expect_only_at b1 db running
