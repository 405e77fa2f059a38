#!/bin/bash
# With libvirt 9.0, the definition of a UEFI VM does not name the file with its variables.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
VERSIONS='a1=bookworm b1=bookworm' lab_up A=a1 B=b1
for vm in moved kept; do
    known_disk a1 $vm qcow2
    uefi_vm a1 $vm
    expect_no_output nvram virsh_at a1 dumpxml $vm
done
start_lifeboat
plan
lifeboat evacuate --from A --to B --vm moved --yes
has_variables b1 moved

protect kept --to B --every 1h
lose b1 a1
recover_at b1 --from A
for vm in moved kept; do
    virsh_at b1 start $vm --paused
    has_variables b1 $vm "$(virsh_at b1 dumpxml $vm --xpath '//nvram/text()')"
done
