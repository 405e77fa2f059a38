#!/bin/bash
# `recover` names the disks that a VM lacks, and boots a VM when it is repeated after a failed boot. Then the new owner
# is lost too, and the operator unfences a VM on its first host.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
local_vm a1 db
local_vm a1 files --machine pc
for disk in hotplugged newer; do image a1 "$IMAGES/$disk.qcow2"; done
virsh_at a1 attach-disk files "$IMAGES/hotplugged.qcow2" vdb --subdriver qcow2
for vm in db files; do write_live a1 $vm 1; done
join_cluster
protect_once a1 B db files
lifeboat_at a1 policy files --priority 77
virsh_at a1 attach-disk files "$IMAGES/newer.qcow2" vdc --subdriver qcow2 --persistent
eventually grep -r newer.qcow2 "$(host_path b1 /var/lib/lifeboat/kept)"
write_live a1 db 2
lose b1 a1

echo "== each disk is attached or named"
lifeboat_at b1 recover --from A files --source-is-off 2>&1 | tee "$WORK/shown"
expect_runs_with b1 files 1
expect_output 'priority="77"' virsh_at b1 dumpxml files
virsh_at b1 domblklist files >>"$WORK/shown"
for disk in hotplugged newer; do expect_output $disk.qcow2 cat "$WORK/shown"; done

echo "== a failed boot"
on b1 chmod 700 "$IMAGES"
expect_exit 1 recover_at b1 --from A
expect_exit 1 recover_at b1 --from A
expect_state b1 db 'shut off'
on b1 chmod 711 "$IMAGES"
on b1 sync "$IMAGES"
recover_at b1 --from A
expect_runs_with b1 db 1
says b1 owners '[.vms[].owners[] | [.host, .cause]] == [["b1", "recovered"], ["b1", "recovered"]]'
write_live b1 db 3

echo "== an unfence in ignorance of the recovery"
lab power-cut b1
mv "$(host_path b1 /var/log/libvirt/qemu)"/db{,-recovered}.log
boot_host a1
eventually is_fenced a1 db held
expect_start_refused a1 db
lifeboat_at a1 unfence db --yes
eventually expect_runs_with a1 db 2

boot_host b1
for host in a1 b1; do eventually has_alarm $host db; done
eventually expect_only_at b1 files running
expect_start_refused b1 db
expect_exit 1 lifeboat_at b1 unfence db --yes
lifeboat_at b1 resolve --keep a1 db --yes
eventually expect_only_at a1 db running
expect_protected a1 db b1 4
expect_write_kept b1 db 3
expect_starts b1 db 0
expect_starts a1 db 2
expect_starts a1 files 1

echo "== the saved definition names the kept disk after the VM has returned"
# b1, whose instance was rejected, sees the paused copy well before its commit.
lab wan set --rtt 400ms
lifeboat_at a1 evacuate --from a1 --to B --yes
saved=$(host_path b1 "/var/lib/lifeboat/definitions/$(virsh_at b1 domuuid db).xml")
eventually grep lifeboat-kept "$saved"
has_write b1 "$(grep -o "$IMAGES/db[^']*" "$saved")" 3
