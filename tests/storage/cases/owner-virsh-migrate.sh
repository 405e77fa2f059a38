#!/bin/bash
# Protected VMs move within their site by `virsh migrate`. Ownership and protection follow them. The site loses power,
# is recovered, and boots again.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
for vm in db web; do
    local_vm a1 $vm
    write_live a1 $vm 1
done
join_cluster
protect_once a1 B db web

move() { # VM
    on a1 virsh -q -c qemu:///system migrate "$1" qemu+tcp://a2/system --live --persistent --undefinesource --copy-storage-all
    virsh_at a2 autostart "$1"
    # libvirt syncs neither the removal nor the new definition.
    settle
    eventually owned_by b1 "$1" a2
}
move db
expect_protected a2 db b1 2
write_live a2 db 7
# Nothing waits for a round of this one from its new host.
move web
eventually keeps_definition b1 web a2
lose b1 a1 a2

recover_at b1 --from A
expect_runs_with b1 db 2
expect_runs_with b1 web 1

for host in a2 a1; do boot_host $host; done
for vm in db web; do
    eventually expect_only_at b1 $vm running
    expect_starts a2 $vm 1
done
expect_write_kept a2 db 7
