#!/bin/bash
# A restarted VM that cannot boot goes back to its source, although the daemon sees late that its own boot has ended.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/points.sh"
lab_up A=a1 B=b1
export CONFINE=no
refuse_boots b1
# A refusal takes so long that the daemon sees the start.
sed -i 's/exit 1/sleep 1.5; &/' "$(host_path b1 /etc/libvirt/hooks/qemu.d/refuse)"
load_hooks
join_cluster
tiny_vm a1 db
eventually is_current a1
echo "<uuid>$(virsh_at a1 domuuid db | head -n 1)" >"$SHARED/refuse"

# Each list of the gate's marks is half a second old.
lab spawn b1 delay -- strace -fq -p "$(<"$(host_path b1 /spawn/lifeboat.pid)")" -P "$(on b1 find /run/lifeboat -name fences.json -printf %h)" \
    -e trace=getdents64 -e inject=getdents64:delay_exit=250ms
eventually grep -q DELAYED "$(host_path b1 /spawn/delay.log)"
lifeboat evacuate --from A --to B --restart always --deadline 10s --yes --detach
eventually grep -q 'db boots here again' "$(host_path a1 /spawn/lifeboat.log)"
eventually expect_only_at a1 db running
