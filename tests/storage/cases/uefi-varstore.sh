#!/bin/bash
# UEFI variables in a <varstore>, which only libvirt 12.1 and later know, travel with their VM.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
VERSIONS='a1=sid b1=sid c1=trixie' lab_up A=a1 B=b1 C=c1
store=/var/lib/libvirt/qemu/varstore
# The variable "Kept", which QEMU writes back when it starts.
variables='{"version":2,"variables":[{"guid":"11111111-1111-1111-1111-111111111111","name":"Kept","attr":7,"data":"c0ffee"}]}'
has_store() { on "$1" grep -q c0ffee "${3:-$store/$2.json}"; } # HOST VM [FILE]
for vm in off live kept; do
    known_disk a1 $vm qcow2
    define a1 $vm --memory 128 --machine pc-q35-10.0 --disk "$IMAGES/$vm.qcow2" --xml ./os/loader=/usr/share/ovmf/OVMF.fd \
        --xml ./os/loader/@type=rom --xml "./os/varstore/@path=$store/$vm.json"
    on a1 install -m 600 /dev/stdin "$store/$vm.json" <<<"$variables"
done
virsh_at a1 "start live; start kept"
start_lifeboat
plan

echo "== an older libvirt would drop them"
expect_refusal varstore protect kept --to C
protect kept --to B --every 1h
lifeboat evacuate --from A --to B --vm off --vm live --yes
has_store b1 off
has_store b1 live

lifeboat policy kept --ready-timeout 5s
lifeboat_at b1 recover --test kept --keep || true
has_store b1 kept "$(virsh_at b1 dumpxml lifeboat-test-kept --xpath '//varstore/@path' | cut -d'"' -f2)"
lifeboat_at b1 recover --test --clean
eventually has_no_test_copies b1
lose b1 a1
recover_at b1 --from A
expect_state b1 kept running
has_store b1 kept
