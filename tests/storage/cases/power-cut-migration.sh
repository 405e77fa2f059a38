#!/bin/bash
# Both hosts lose power the moment a command has reported success. All that it promised is there afterwards.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
join_cluster

move_and_cut() { # VM [options of evacuate]
    settle
    lifeboat evacuate --from A --to B --vm "$1" --yes "${@:2}"
    blackout a1 b1
    [[ ! -e $(host_path a1 "/etc/libvirt/qemu/$1.xml") ]] || fail "the source has $1 again"
    [[ ! -L $(host_path a1 "/etc/libvirt/qemu/autostart/$1.xml") ]] || fail "the source starts $1 at its boot"
    boot_hosts a1 b1
}

echo '== live'
precious_vm a1 live
move_and_cut live
eventually expect_only_at b1 live running
expect_bootable b1 live 7

echo '== by restart'
precious_vm a1 restarted
lifeboat policy restarted --restart always
move_and_cut restarted --deadline 15s
eventually expect_only_at b1 restarted running
expect_bootable b1 restarted 7

echo '== shut off, with a snapshot'
precious_vm a1 off
virsh_at a1 destroy off
virsh_at a1 snapshot-create-as off before
eventually is_current a1
move_and_cut off
expect_only_at b1 off 'shut off'
expect_output before virsh_at b1 snapshot-list off
expect_bootable b1 off 7

echo '== a policy'
settle
lifeboat_at b1 policy live --migrate never
blackout b1
expect_output never cat "$(host_path b1 /etc/libvirt/qemu/live.xml)"

echo '== the destination alone, between the end of a live migration and its own sync'
use_tripwire
boot_hosts b1
precious_vm a1 late
settle
arm b1 1 images/late.qcow2
lifeboat evacuate --from A --to B --vm late --yes --detach
eventually tripped b1
# Any other sync on that file system makes the definition durable.
sync "$(host_path b1 /etc/libvirt/qemu)"
blackout b1
disarm b1
expect_output "cache='unsafe'" cat "$(host_path b1 /etc/libvirt/qemu/late.xml)"
qemu-io -r -c 'read -q -P 7 8M 1M' "$(host_path b1 "$IMAGES/late.qcow2")"
