#!/bin/bash
# A VM is recovered on another host if that of its replica is full. The copy outlasts restarts and power cuts, and
# holds up no other VM. A copy that has been cancelled is deleted once the VM's host is back.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/survival.sh"
FS=ext4 lab_up A=a1 B=b1,b2
load_hooks
image a1 "$IMAGES/base.qcow2" 128M 4
overlay a1 "$IMAGES/big.qcow2" "$IMAGES/base.qcow2"
image a1 "$IMAGES/data.raw" 4G 0
image a1 "$IMAGES/install.raw" 4M
head -c 96M /dev/urandom >"$SHARED/noise"
on a1 qemu-io -c "write -q -s $SHARED/noise 16M 96M" "$IMAGES/big.qcow2"
boot a1 big --disk "$IMAGES/big.qcow2" --disk "$IMAGES/data.raw" --disk "$IMAGES/install.raw,device=cdrom" --boot uefi --memory 64
# No round succeeds while the firmware writes its variables.
virsh_at a1 suspend big
tiny_vm a1 small
join_cluster
mark a1 big 7
mark a1 small 8
protect_once a1 b1 big small
on a1 qemu-img convert -U -O raw "$IMAGES/big.qcow2" "$SHARED/expected.raw"
lifeboat policy big --priority 90
offer_memory b1 24

echo "== the forecast"
eventually expect_fates a1 'big warning recovers replica-copied' 'small warning recovers test-overdue'
expect_json verdict-a1 '.vms[] | select(.name == "big").site_loss | .to == "b2" and .time_to_service_ms == null'
expect_equal 'files at b2' "$(on b2 find "$IMAGES" -type f ! -name '.lifeboat-probe-*')" ''

copied_mib() { on b2 du -sm "$IMAGES" | cut -f1; }
has_no_replica() { expect_equal "replicas at $1" "$(on "$1" find "$IMAGES" -name '.*.lifeboat-replica-*')" ''; } # HOST
has_copied() { (($(copied_mib) >= $1)); } # MIB
received_mib() { on b2 cat /proc/net/dev | awk '/eth0/ { print int($2 / 1048576) }'; }
send_at() { on b1 tc qdisc replace dev eth0 root tbf rate "$1" burst 64k latency 100ms; } # RATE
begin() { lifeboat_at b1 recover "$@" --from A --source-is-off --detach --json | jq -r .operation; }
send_at 40mbit

echo "== a cancelled copy"
lose b1 a1
operation=$(begin big)
eventually has_copied 12
send_at 8mbit
lifeboat_at b1 cancel "$operation" || true
eventually says b1 status '[.operations[] | select(.state | test("active|cancelling"))] == []'
boot_hosts a1
eventually has_no_replica b2
for vm in big small; do await_release a1 $vm; done
virsh_at a1 start big --paused
virsh_at a1 start small
lifeboat protect big small --wait

echo "== a restart of the sender, and a power cut of the receiver"
lose b1 a1
send_at 40mbit
before=$(received_mib)
operation=$(begin)
eventually expect_state b1 small running
eventually has_copied 35
stop_daemon b1
start_daemon b1
eventually has_copied 55
send_at 8mbit
(($(received_mib) - before < $(copied_mib) + 20)) || fail "the copy began again: $before MiB, then $(received_mib) MiB"
expect_state b2 big ''
lose b1 b2
on b1 tc qdisc delete dev eth0 root
boot_host b2
eventually expect_state b2 big running
lifeboat_at b1 report --follow "$operation"
on b2 qemu-img compare -U "$SHARED/expected.raw" "$(disk_of b2 big)"
has_mark_now b1 small 8

echo "== the lost host returns"
boot_hosts a1
eventually expect_only_at b2 big running
eventually expect_only_at b1 small running
virsh_at b2 suspend big
expect_protected b2 big a1 9
eventually has_no_replica b1
