#!/bin/bash
# libvirt lists no VMs while one is locked, here by a slow hook. That is no outage, and interrupts no replication.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
install -D /dev/stdin "$(host_path a1 /etc/libvirt/hooks/qemu.d/slow)" <<'HOOK'
#!/bin/sh
cat >/dev/null
[ "$1 $2" != 'slow prepare' ] || sleep 14
HOOK
load_hooks
image a1 "$IMAGES/db.qcow2" 64M 16
boot a1 db --disk "$IMAGES/db.qcow2"
define a1 slow --disk none
configure 20
start_lifeboat
eventually lists a1 db a1
lifeboat protect db --to B --every 1h
is_replicating() { (($(sent_mib) >= 1)); }
eventually is_replicating
virsh_at a1 start slow
eventually replica_says db '.[0].last_round != null'
expect_no_output hypervisor-down lifeboat events
closed_rounds() { grep -c 'migration closed' "$(host_path a1 /run/lifeboat/carrier.log)"; }
eventually closed_rounds
expect_equal "rounds" "$(closed_rounds)" 1

on a1 kill -STOP "$(on a1 cat /run/libvirtd.pid)"
eventually says a1 status '.hypervisor_down | test("within 5 s")'
on a1 kill -CONT "$(on a1 cat /run/libvirtd.pid)"
eventually says a1 status '.hypervisor_down == null'
