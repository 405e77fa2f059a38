#!/bin/bash
# Two protected VMs become templates. After the loss of their site, one is recovered with its clone, and the other clone alone.
# All replicate back once the site has returned, and go home.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
for vm in gold silver; do
    image a1 "$IMAGES/$vm.qcow2" 16M 4
    define a1 $vm --disk "$IMAGES/$vm.qcow2"
done
start_lifeboat
protect gold silver --to B --every 1h

for pair in web:gold shop:silver; do
    vm=${pair%:*}
    overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/${pair#*:}.qcow2"
    boot a1 "$vm" --disk "$IMAGES/$vm.qcow2"
    write_live a1 "$vm" 1
    eventually lists a1 "$vm" a1
    eventually protect "$vm" --to B --every 1h --keep-recent 3
    write_live a1 "$vm" 2
    protect "$vm"
done
eventually lifeboat_at b1 recover --from A --dry-run
on a1 sync

lose b1 a1
recover_at b1 --from A gold web shop
# It has booted on an overlay. AppArmor would deny an image that its definition then omitted.
expect_output gold.qcow2 virsh_at b1 dumpxml --inactive web
boot_host a1
for vm in shop web gold; do
    await_replica b1 $vm
    lifeboat_at b1 protect $vm --wait
done
lifeboat_at b1 evacuate --from B --to A --yes
for vm in shop web; do expect_runs_with a1 $vm 2; done
