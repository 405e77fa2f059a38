#!/bin/bash
# Protection follows a VM between confined hosts: to a third site by `virsh migrate`, and back by `unfence`.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1 C=c1
join_cluster
load_hooks
local_vm a1 db
protect_once a1 B db
eventually owned_by c1 db a1

on a1 virsh -q -c qemu:///system migrate db qemu+tcp://c1/system --live --persistent --copy-storage-all
settle
expect_protected c1 db b1 2

echo "== the new owner loses power, and the VM is unfenced where it was"
lose a1 c1
eventually misses b1 c1
lifeboat_at a1 unfence db --yes
start_unless_running a1 db
boot_host c1
eventually expect_only_at a1 db running
expect_protected a1 db b1 3
