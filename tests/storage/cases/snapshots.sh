#!/bin/bash
# Snapshots travel and can be reverted to. Where they cannot travel, only the VM's policy accepts the loss.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
for vm in internal-on internal-off external-on external-off unlisted accepted checkpoint; do
    image a1 "$IMAGES/$vm.qcow2"
    cp "$(host_path a1 "$IMAGES/$vm.qcow2")" "$WORK/$vm.first"
    define a1 $vm --disk "$IMAGES/$vm.qcow2"
    case $vm in
        external-*) virsh_at a1 snapshot-create-as $vm first --disk-only ;;
        checkpoint) ;;
        *) virsh_at a1 snapshot-create-as $vm first ;;
    esac
    scribble a1 "$(disks_of a1 $vm | cut -d' ' -f2)"
done
virsh_at a1 snapshot-create-as internal-off second
# This snapshot stays in the image, but libvirt no longer knows it.
virsh_at a1 snapshot-delete unlisted first --metadata
for vm in internal-on external-on accepted checkpoint; do virsh_at a1 start $vm; done
virsh_at a1 checkpoint-create-as checkpoint backup
policy a1 accepted '<policy accept-loss="snapshots"/>'
start_lifeboat
remember a1
plan
expect_blocked internal-on snapshots-lost
expect_blocked checkpoint checkpoints-lost
evacuate 1
expect_intact a1 internal-on checkpoint
expect_output first virsh_at a1 snapshot-list internal-on --name
expect_arrived b1 internal-off external-on external-off unlisted accepted

expect_output first on b1 qemu-img snapshot -l "$IMAGES/unlisted.qcow2"
expect_equal "snapshots of accepted" "$(virsh_at b1 snapshot-list accepted --name)" ''
expect_equal "current snapshot" "$(virsh_at b1 snapshot-current internal-off --name)" second
expect_equal "its parent" "$(virsh_at b1 snapshot-parent internal-off second)" first
for vm in internal-off external-on external-off; do
    virsh_at b1 snapshot-revert $vm first
    on b1 qemu-img compare "$WORK/$vm.first" "$(disks_of b1 $vm | cut -d' ' -f2)"
done

policy a1 checkpoint '<policy accept-loss="checkpoints"/>'
expect_arrived b1 checkpoint
