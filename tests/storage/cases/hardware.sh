#!/bin/bash
# The plan names what a destination lacks to run a VM, before any data moves.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export PATHS='"/var/lib/libvirt/bios.bin"' EMULATORS='"/var/lib/libvirt/qemu-only-here", "/var/lib/libvirt/qemu-wrapped"'
uuid=5d1c0a52-0000-4000-8000-000000000001
# Each host has its own files below this directory.
own=/var/lib/libvirt

define a1 twin --uuid "$uuid"
define b1 other-twin --uuid "$uuid"

on a1 ln -s /usr/bin/qemu-system-x86_64 "$own/qemu-only-here"
define a1 emulator --xml "./devices/emulator=$own/qemu-only-here"
boot a1 running-emulator --xml "./devices/emulator=$own/qemu-only-here"

on a1 cp /usr/share/seabios/bios-256k.bin "$own/bios.bin"
define a1 firmware --xml "./os/loader=$own/bios.bin"

virsh_at a1 secret-define /dev/stdin <<<"<secret><uuid>$uuid</uuid><usage type='vtpm'><name>t</name></usage></secret>"
define a1 secret --tpm "emulator,model=tpm-crb,version=2.0,backend.encryption.secret=$uuid"

image a1 "$own/fast/disk.qcow2"
virsh_at a1 pool-create-as fast dir --target "$own/fast"
define a1 pool --disk source.pool=fast,source.volume=disk.qcow2,driver.type=qcow2

# An emulator whose CPU lacks AES at the destination.
printf '#!/bin/sh\nexec /usr/bin/qemu-system-x86_64 "$@"\n' | on a1 install /dev/stdin "$own/qemu-wrapped"
printf '#!/bin/sh\nexec /usr/bin/qemu-system-x86_64 -global max-x86_64-cpu.aes=off "$@"\n' |
    on b1 install /dev/stdin "$own/qemu-wrapped"
boot a1 cpu --cpu qemu64,+aes --xml "./devices/emulator=$own/qemu-wrapped"
boot a1 modest --cpu qemu64 --xml "./devices/emulator=$own/qemu-wrapped"
boot a1 adapts --cpu host-model --xml "./devices/emulator=$own/qemu-wrapped"

start_lifeboat
plan
expect_json plan 'any(.vms[]; .name == "twin" and .to == null) and any(.. | objects; .code == "uuid-taken")'
expect_planned emulator b1
expect_blocked running-emulator machine-unsupported
expect_blocked firmware firmware-missing
expect_blocked secret secret-missing
expect_blocked pool pool-missing
expect_blocked cpu cpu-incompatible
expect_planned modest b1

echo "== a restart takes a VM to a different CPU"
expect_blocked adapts cpu-incompatible
lifeboat evacuate --from A --to B --vm adapts --restart if-late --deadline 20s --yes
eventually expect_only_at b1 adapts running
