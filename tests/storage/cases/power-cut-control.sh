#!/bin/bash
# The lab itself, on XFS and ext4: a power cut loses unsynced files and keeps synced ones, and the other faults take effect.
# Without this, the cases that use those faults prove nothing.
. "$(dirname "$0")/../lib/case.sh"
FS=mixed LAYOUT=split lab_up A=a1,a2
needs_real_power_cuts
directories=(/{etc,var/lib}/{libvirt,lifeboat})
expect_output xfs on a1 findmnt -no FSTYPE /var/lib/libvirt
expect_output ext4 on a2 findmnt -no FSTYPE /var/lib/libvirt

write_counter() { virsh_at "$1" domblkstat db vda | awk '$2 == "wr_bytes" { print $3 }'; }

for host in a1 a2; do
    tiny_vm $host db
    for directory in "${directories[@]}"; do on $host sh -c "echo data >$directory/settled"; done
done
settle
for host in a1 a2; do
    mark $host db 7
    expect_equal "bytes that QEMU has counted" "$(write_counter $host)" 1048576
    for directory in "${directories[@]}"; do on $host sh -c "echo data >$directory/synced && sync $directory/synced $directory"; done
    on $host sh -c 'echo data >/var/log/libvirt/console/db.log'
done
for host in a1 a2; do
    # shellcheck disable=SC2016 # The host expands it.
    on $host sh -c 'for directory; do echo data >$directory/unsynced; done' sh "${directories[@]}"
done
blackout a1 a2
for host in a1 a2; do
    lab power-on $host
    for directory in "${directories[@]}"; do
        on $host grep data "$directory/settled"
        on $host grep data "$directory/synced"
        if on $host grep -s data "$directory/unsynced"; then fail "an unsynced file in $directory has survived at $host"; fi
    done
    on $host grep data /var/log/libvirt/console/db.log
    disk=$(disk_of $host db)
    has_mark $host "$disk" 7
    expect_refusal 'Pattern verification failed' has_mark $host "$disk" 8

    # A sync on one file system saves nothing on another.
    lab settle $host
    on $host sh -c 'rm /etc/libvirt/synced && sync -f /var/lib/libvirt /var/lib/lifeboat'
    blackout $host
    lab power-on $host
    on $host grep data /etc/libvirt/synced

    write=(on "$host" dd if=/dev/zero of=/var/lib/lifeboat/probe bs=64k count=1 conv=fsync)
    fill $host /var/lib/lifeboat
    expect_refusal 'No space left' "${write[@]}"
    unfill $host /var/lib/lifeboat
    read_only $host /var/lib/lifeboat
    expect_refusal 'Read-only' "${write[@]}"
    writable $host /var/lib/lifeboat
    "${write[@]}"
done

use_tripwire
arm a1 3 /etc
lab spawn a1 syncer -- env "LD_PRELOAD=$TRIPWIRE_LIBRARY" "TRIPWIRE=$SHARED/a1.wire" \
    sh -c 'sync /etc/libvirt /var/lib/libvirt; sync -d /etc/libvirt/synced; sync -f /etc/lifeboat'
eventually tripped a1
expect_equal "syncs" "$(syncs a1 | xargs)" '/etc/libvirt /etc/libvirt/synced /etc/lifeboat'
test ! -e "$(host_path a1 /spawn/syncer.exit)"
disarm a1
eventually grep -x 0 "$(host_path a1 /spawn/syncer.exit)"
