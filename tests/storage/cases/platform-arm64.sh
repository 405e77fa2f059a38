#!/bin/bash
# An emulated arm64 guest, whose CPU libvirt cannot compare, and whose UEFI variables take 64 MiB.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
VERSIONS='a1=trixie b1=bookworm' lab_up A=a1 B=b1
load_hooks
# All that a daemon has read or written itself.
io_mib() { # HOST COUNTER
    on "$1" cat "/proc/$(<"$(host_path "$1" /spawn/lifeboat.pid)")/io" | awk -v key="$2:" '$1 == key { print int($2 / 1048576) }'
}
state_file() { on b1 sh -c 'stat -c "%i %y" /var/lib/lifeboat/replicas/*.*.*'; }
for vm in db newer; do known_disk a1 $vm qcow2; done
uefi_vm a1 db --arch aarch64 --machine virt-7.2 --cpu cortex-a57 \
    --boot loader=/usr/share/AAVMF/AAVMF_CODE.fd,loader.readonly=yes,loader.type=pflash,nvram.template=/usr/share/AAVMF/AAVMF_VARS.fd
define a1 newer --arch aarch64 --machine virt-7.2 --cpu cortex-a710 --disk "$IMAGES/newer.qcow2" --boot hd --features acpi=off
on a1 sh -c "echo 'boot entry of db' | dd of=$NVRAM/db_VARS.fd bs=1M seek=32 conv=notrunc status=none"
virsh_at a1 "start db --paused; start newer --paused"
start_lifeboat
plan
expect_planned db b1
expect_blocked newer cpu-incompatible

echo "== unchanged variables are neither read nor written again"
protect db --to B --every 1h
# A file counts as unchanged only if it is some seconds old when it is read.
sleep 3
change a1 db
protect db
read_before=$(io_mib a1 rchar) written_before=$(io_mib b1 wchar) file=$(state_file)
for _ in 1 2 3; do
    change a1 db
    protect db
done
expect_below "MiB read" $(($(io_mib a1 rchar) - read_before)) 64
expect_below "MiB written" $(($(io_mib b1 wchar) - written_before)) 64
expect_equal "the replica's variables" "$(state_file)" "$file"

echo "== changed ones are"
virsh_at a1 destroy db
on a1 sh -c "echo 'boot entry of another' | dd of=$NVRAM/db_VARS.fd bs=1M seek=33 conv=notrunc status=none"
protect db
lose b1 a1
recover_at b1 --from A db
has_variables b1 db
has_variables b1 another "$NVRAM/db_VARS.fd"
has_known_disk b1 db
