#!/bin/bash
# A CD-ROM or a device that the replica's host refuses stops no round. A recovery gets the latest data, with the last
# definition that this host accepted.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
iso=/var/lib/libvirt/downloads/tools.iso
for vm in db web; do tiny_vm a1 $vm "<disk type='file' device='cdrom'><target dev='hda'/></disk>"; done
join_cluster
protect_once a1 B db web
on a1 mkdir "${iso%/*}"
seed_iso a1 $iso

round() { # VM BYTE FILTER_FOR_THE_WARNINGS
    mark a1 "$1" "$2"
    protect "$1"
    has_mark b1 "$(replica_file b1 "$1.qcow2")" "$2"
    eventually replica_says "$1" ".[0].warnings | $3"
}

echo "== a CD-ROM that only the running guest has"
virsh_at a1 change-media web hda $iso --insert --live
round web 7 'length == 0'
lifeboat evacuate --from A --to B --vm web --restart if-late --deadline 10s --yes
expect_state b1 web running

echo "== a CD-ROM for the next boot, which is taken out again"
virsh_at a1 change-media db hda $iso --insert --config
round db 7 'any(test("cannot boot.*tools.iso"))'
virsh_at a1 change-media db hda --eject --config
round db 8 'length == 0'
expect_exit 1 on b1 test -e $iso

echo "== a CD-ROM from a pool that b1 lacks"
pool a1 downloads "${iso%/*}"
virsh_at a1 update-device db /dev/stdin --live <<<"<disk type='volume' device='cdrom'><source pool='downloads' volume='tools.iso'/><target dev='hda'/></disk>"
round db 6 'length == 0'

echo "== an earlier definition that b1 no longer accepts"
for host in a1 b1; do bridge $host br7; done
virsh_at a1 attach-interface db bridge br7 --config
round db 4 'length == 0'
on b1 ip link delete br7
virsh_at a1 attach-interface db direct eth0 --config
expect_refusal recovery-failed lifeboat protect db --wait
virsh_at a1 detach-interface db direct --config
virsh_at a1 detach-interface db bridge --config
round db 5 'length == 0'

echo "== a device for the next boot"
virsh_at a1 attach-interface db direct eth0 --config
round db 9 'any(test("cannot boot.*interface:direct"))'
round db 10 'any(contains("[definition-outdated]"))'
expect_output interface:direct lifeboat replicas
lose b1 a1
expect_output definition-outdated recover_at b1 --from A db
expect_state b1 db running
has_mark b1 "$(disk_of b1 db)" 10
expect_nothing virsh_at b1 domiflist db
