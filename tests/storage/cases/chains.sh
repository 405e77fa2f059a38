#!/bin/bash
# Backing chains arrive as chains. A base image is sent once, or not at all if the destination has it.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
image a1 "$IMAGES/base.qcow2" 64M 48
for vm in on paused off middle; do overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/base.qcow2"; done
for vm in deep-on deep-off; do overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/middle.qcow2"; done

image a1 "$IMAGES/templates/small.qcow2"
for vm in relative-on relative-off; do overlay a1 "$IMAGES/$vm.qcow2" templates/small.qcow2; done

image a1 "$IMAGES/present.qcow2" 64M 48
cp "$(host_path a1 "$IMAGES/present.qcow2")" "$(host_path b1 "$IMAGES")"
overlay a1 "$IMAGES/seeded.qcow2" "$IMAGES/present.qcow2"

vms=(on paused off deep-on deep-off relative-on relative-off seeded)
for vm in "${vms[@]}"; do
    define a1 "$vm" --disk "$IMAGES/$vm.qcow2"
    [[ $vm == *off ]] || virsh_at a1 start "$vm"
done
virsh_at a1 suspend paused
start_lifeboat
remember a1
evacuate_all
expect_arrived b1 "${vms[@]}"
expect_below "MiB sent, with one base image of 48" "$(sent_mib)" 90

depth() { on "$1" qemu-img info --backing-chain --output json "$IMAGES/$2.qcow2" | jq length; }
for vm in "${vms[@]}"; do expect_equal "length of the chain of $vm" "$(depth b1 "$vm")" "$(depth a1 "$vm")"; done
