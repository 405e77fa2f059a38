#!/bin/bash
# `plan` and `doctor` say why VMs cannot go. Nothing of them is sent, and nothing at the destination changes.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
limit_space b1 100
start_lifeboat
boot a1 fine
plan
install_gate b1
# The missing hook of a1 is only a warning until b1 could recover the VM.
blocks_for_hook() {
    expect_exit 1 lifeboat_at b1 doctor --json >"$WORK/doctor.json"
    expect_json doctor 'any(.. | objects; .code == "gate-missing" and .blocks)'
}
eventually blocks_for_hook
install_gate a1
expect_exit 0 lifeboat doctor
expect_exit 2 lifeboat doctor --no-such-option

# Each VM is named after the finding that blocks it.
image a1 "$IMAGES/golden.qcow2"
define a1 file-in-use --disk "$IMAGES/golden.qcow2"
image b1 "$IMAGES/golden.qcow2"
overlay b1 "$IMAGES/mail.qcow2" "$IMAGES/golden.qcow2"
define b1 mail --disk "$IMAGES/mail.qcow2"

image a1 "$IMAGES/notes.qcow2"
define a1 file-exists --disk "$IMAGES/notes.qcow2"
on b1 tee "$IMAGES/notes.qcow2" <<<'not an image' >/dev/null

image a1 "$IMAGES/large.qcow2" 256M 200
boot a1 no-space --disk "$IMAGES/large.qcow2"

image a1 /var/lib/libvirt/elsewhere/disk.qcow2
define a1 path-not-allowed --disk /var/lib/libvirt/elsewhere/disk.qcow2

image a1 "$IMAGES/quorum.raw"
for vm in disk-multi-writer other-writer; do define a1 $vm --disk "$IMAGES/quorum.raw,format=raw,shareable=on,cache=none"; done

bridge a1 br-vlan7
network a1 office br-vlan7
boot a1 bridge-missing --network bridge=br-vlan7
define a1 network-missing --network network=office

boot a1 name-taken
define b1 name-taken

remember b1
remember a1
# doctor checks the VMs of b1 too, which leaves an empty probe file there for half a minute.
destination_files() { on b1 find "$IMAGES" -type f ! -name '.lifeboat-probe-*' -exec sha256sum {} + | sort; }
files=$(destination_files)
blocked=(file-in-use file-exists no-space path-not-allowed disk-multi-writer bridge-missing network-missing)
plan
expect_planned fine b1
expect_exit 1 lifeboat doctor
expect_exit 1 lifeboat doctor --json >"$WORK/doctor.json"
for code in "${blocked[@]}" name-taken; do
    expect_blocked "$code" "$code"
    expect_json doctor "any(.. | objects; .code == \"$code\" and (.fix | length > 0))"
done

evacuate 1
expect_intact b1 fine mail
expect_intact a1 "${blocked[@]}" other-writer
expect_equal "VMs named name-taken" "$(copies name-taken | xargs)" 'a1 running b1 shut off'

# The evacuation is still active: a VM leaves once the cause is fixed, and the others are not retried.
bridge b1 br-vlan7
expect_arrived b1 bridge-missing
expect_below "MiB sent" "$(sent_mib)" 20
expect_equal "files at b1" "$(destination_files)" "$files"
expect_exit 1 on b1 test -e /var/lib/libvirt/elsewhere
