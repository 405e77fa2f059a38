#!/bin/bash
# Four VMs on two hosts have the same 32 MiB on their disks. It crosses the link once, and again for the VM that opted out.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
image a1 "$IMAGES/first.raw" 64M 32
common=$(host_path a1 "$IMAGES/first.raw")
clone() { qemu-img convert -f raw -O "${2##*.}" "$common" "$(host_path "$1" "$IMAGES/$2")"; }
clone a1 private.qcow2
clone a2 running.qcow2
clone a2 off.qcow2
boot a1 first --disk "$IMAGES/first.raw,format=raw"
boot a1 private --disk "$IMAGES/private.qcow2"
# These two wait for their bridge at b1, so that the first VM is the one that sends the data.
bridge a2 br0
boot a2 running --disk "$IMAGES/running.qcow2" --network bridge=br0
define a2 off --disk "$IMAGES/off.qcow2" --network bridge=br0
configure 100
start_lifeboat
lifeboat policy private --deduplicate no
remember a1
remember a2
plan
evacuate 1
expect_json report '[.arrived[].name] | sort == ["first", "private"]'
bridge b1 br0
eventually says a1 report '.evacuation.state == "done"'
lifeboat report --follow
for expected in 'running > 30' 'off > 30' 'private == 0'; do
    uuid=$(virsh_at b1 domuuid "${expected%% *}")
    expect_json report ".savings.vms[\"$uuid\"].deduplicated_bytes / 1048576 ${expected#* }"
done
expect_json report '.savings.total.zero_bytes / 1048576 | . > 60 and . < 200'
expect_below "MiB sent for four disks of 32" "$(sent_mib)" 85
expect_below "MiB of the two disks that must be sent" 64 "$(sent_mib)"
expect_arrived b1 first private running off
