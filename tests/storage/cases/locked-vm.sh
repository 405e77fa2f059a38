#!/bin/bash
# libvirt lists no domain while a hook keeps one locked. The host's other VMs are still followed.
# So is an edit for which libvirt has no event.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/operations.sh"
lab_up A=a1 B=b1
install_boot_trap a1
join_cluster
load_hooks
for vm in locked other; do tiny_vm a1 $vm; done
virsh_at a1 destroy locked
eventually is_current a1

virsh_at a1 setmaxmem locked 48M --config
# Less than the time after which every VM is described again.
PATIENCE=30 eventually says a1 vms 'any(.[]; .name == "locked" and .memory_bytes == 48 * 1048576)'

hold_boot locked
virsh_at a1 start locked &
await_held_boot locked
shows() { says a1 vms "any(.[]; .name == \"$1\" and .host == \"$2\" and .run_state == \"$3\" and .heard)"; } # VM HOST STATE
virsh_at a1 suspend other
eventually shows other a1 paused
virsh_at a1 resume other
eventually shows other a1 running
virsh_at a1 destroy other
eventually shows other a1 shut_off
shows locked a1 shut_off

allow_boot locked
wait $!
eventually shows locked a1 running
