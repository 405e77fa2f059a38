#!/bin/bash
# Bridges, networks and directories get the destination site's names, also inside backing chains.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
here=/var/lib/libvirt/site-a there=/var/lib/libvirt/site-b
bridge a1 br-a
bridge b1 br-b
network a1 net-a br-a
network b1 net-b br-b
pool b1 site-b $there
image a1 $here/base.qcow2
for vm in on off; do
    overlay a1 $here/$vm.qcow2 $here/base.qcow2
    define a1 $vm --disk $here/$vm.qcow2 --network bridge=br-a --network network=net-a
done
virsh_at a1 start on
configure 400
cat >>"$(config a1)" <<TOML

[[mapping]]
site = "B"
bridges = { br-a = "br-b" }
networks = { net-a = "net-b" }
directories = { "$here" = "$there" }
TOML
start_lifeboat
remember a1
evacuate_all
expect_equal "ports of br-b" "$(on b1 ip -o link show master br-b | wc -l)" 2
expect_arrived b1 on off
for vm in on off; do
    expect_equal "disks of $vm" "$(disks_of b1 $vm)" "vda $there/$vm.qcow2"
    expect_output "$there/base.qcow2" on b1 qemu-img info $there/$vm.qcow2
    expect_output net-b virsh_at b1 domiflist $vm
done
expect_exit 1 on b1 test -e $here
