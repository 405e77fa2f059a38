#!/bin/bash
# A VM boots at a site that lacks its emulator, its firmware and its machine type, and gets all three back at home.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
VERSIONS=b1=bookworm lab_up A=a1 B=b1
load_hooks
# Each host has its own files below this directory.
own=/var/lib/libvirt
export PATHS="\"$own/edk2\""
on a1 ln -s /usr/bin/qemu-system-x86_64 $own/qemu-kvm
on a1 install -D -m 644 -t $own/edk2 /usr/share/OVMF/OVMF_{CODE,VARS}_4M.fd
known_disk a1 db qcow2
uefi_vm a1 db --machine pc-q35-10.0 --xml "./devices/emulator=$own/qemu-kvm" \
    --boot "loader=$own/edk2/OVMF_CODE_4M.fd,loader.readonly=yes,loader.type=pflash,nvram.template=$own/edk2/OVMF_VARS_4M.fd"
virsh_at a1 start db
at_home=$(platform_of a1 db)
away='machine=pc-q35-7.2 /usr/share/OVMF/OVMF_CODE_4M.fd template=/usr/share/OVMF/OVMF_VARS_4M.fd /usr/bin/qemu-system-x86_64'

expect_at() { # HOST PLATFORM
    eventually expect_state "$1" db running
    eventually has_known_disk "$1" db
    has_variables "$1" db
    expect_equal "platform at $1" "$(platform_of "$1" db)" "$2"
}

comes_home() {
    change b1 db
    eventually lifeboat_at b1 restore --yes
    expect_at a1 "$at_home"
    expect_no_output urn:lifeboat:platform virsh_at a1 dumpxml db --inactive
    virsh_at a1 "destroy db; start db"
}

echo "== the machine type changes only if the operator has allowed that"
start_lifeboat
plan
expect_blocked db machine-unsupported
expect_refusal mapping.B.machine=nearest protect db --to B
expect_refusal '"same" or "nearest"' lifeboat config set mapping.B.machine=any
lifeboat config set mapping.B.machine=nearest

echo "== a restart"
lifeboat policy db --restart if-late
eventually expect_output 'machine type pc-q35-7.2 in place of pc-q35-10.0' lifeboat plan --from A --to B --deadline 5m
expect_output "emulator /usr/bin/qemu-system-x86_64 in place of $own/qemu-kvm" lifeboat plan --from A --to B --deadline 5m
lifeboat evacuate --from A --to B --deadline 20s --yes
expect_at b1 "$away"
comes_home

echo "== a recovery"
change a1 db
protect db --to B --every 1h
expect_output platform-changed lifeboat_at b1 recover --from A --dry-run
lose b1 a1
recover_at b1 --from A
expect_at b1 "$away"
boot_host a1
eventually is_ready a1
comes_home
