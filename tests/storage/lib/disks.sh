# Power cuts, full and read-only file systems, wrong clocks, and daemons that stop at a chosen sync.

# Skips the case where a power cut would keep unsynced data.
needs_real_power_cuts() {
    local reason
    reason=$(lab loses-unsynced 2>&1) || skip "${reason#lab: }"
}

# Makes everything durable, as on hosts that have been idle. Call it after the set-up, never after the operation under test.
settle() { lab settle; }

# The hosts lose power at once, and with it all that is not synced. Their files are then as the next boot finds them.
blackout() { lab power-cut "$@"; } # HOST...

boot_host() { lab power-on "$1" && start_daemon "$1"; } # HOST

# Boots a host whose daemon, and nothing else, has a wrong wall clock. That daemon has no tripwire.
boot_with_clock() { # HOST OFFSET, such as +3y
    local library
    library=$(find /usr/lib /usr/lib64 -maxdepth 3 -name libfaketimeMT.so.1 -print -quit)
    [[ -n $library ]] || fail "libfaketime is missing; run tests/lab/install"
    lab power-on "$1"
    start_daemon "$1" "LD_PRELOAD=$library" "FAKETIME=$2" FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
}

# Waits until every daemon sees every host alive.
all_ready() { await_cluster; }

# Leaves about so many MiB free on the directory's file system, by default none. It stays full after a power cut.
fill() { # HOST DIRECTORY [MIB]
    local ballast size count=0
    needs_real_power_cuts
    ballast=$(lab volume "$1" "$2")/ballast
    mkdir "$ballast"
    touch "$ballast/rest"
    [[ -z ${3:-} ]] || fallocate -l "$3M" "$ballast/spare"
    # The free space that `df` reports is no promise that one allocation gets all of it.
    for size in 4G 256M 16M 1M 64K 4K; do
        while fallocate -l "$size" "$ballast/$((++count))" 2>/dev/null; do :; done
    done
    expect_refusal 'No space left' dd if=/dev/zero of="$ballast/rest" bs=4k count=16k
    [[ -z ${3:-} ]] || truncate -s 0 "$ballast/spare"
    sync -f "$ballast"
}

unfill() { # HOST DIRECTORY
    local volume
    volume=$(lab volume "$1" "$2")
    # XFS frees the blocks of a deleted file later, and those of a truncated one at once.
    truncate -s 0 "$volume"/ballast/*
    rm -r "$volume/ballast"
    sync "$volume"
}

# Until its next boot, the host can open nothing there for writing. Files that are open stay writable.
read_only() { on "$1" mount --bind -o ro "$2" "$2"; } # HOST DIRECTORY
writable() { on "$1" umount -l "$2"; }                # HOST DIRECTORY

# Daemons that start from now on can be stopped at a sync, as can the programs that they run.
use_tripwire() { export TRIPWIRE_LIBRARY=$LIFEBOAT_LAB_DIR/tripwire.so; }

# The host's Nth sync of a path that contains PART never happens, nor does any sync after it. With HOST-libvirtd in
# place of the host, these functions concern its libvirtd, which always has a tripwire.
arm() { # HOST N [PART]
    disarm "$1"
    echo "$2 ${3:-/}" >"$SHARED/$1.wire.new"
    mv "$SHARED/$1.wire.new" "$SHARED/$1.wire"
}

disarm() { rm -f "$SHARED/$1".wire{,.count,.log,.hit}; } # HOST

# Prints the path of the sync at which the host has stopped. Fails if it has not.
tripped() { grep . "$SHARED/$1.wire.hit"; } # HOST

# Prints the path of each sync that has counted since `arm`.
syncs() { cat "$SHARED/$1.wire.log"; } # HOST

# A running VM without a system, with the disk $IMAGES/NAME.qcow2 and no autostart.
tiny_vm() { # HOST NAME [DEVICE_XML [DRIVER_ATTRIBUTES]]
    image "$1" "$IMAGES/$2.qcow2" $((${MIB_OF_DATA:-2} + 14))M "${MIB_OF_DATA:-2}"
    virsh_at "$1" define /dev/stdin <<XML
<domain type='qemu'><name>$2</name><memory unit='MiB'>16</memory><features><acpi/></features>
<os><type arch='x86_64' machine='pc'>hvm</type></os>
<devices><controller type='usb' model='none'/><memballoon model='none'/>
<disk type='file' device='disk'><driver type='qcow2' ${4:-}/><source file='$IMAGES/$2.qcow2'/><target dev='vda' bus='virtio'/></disk>
${3:-}</devices></domain>
XML
    virsh_at "$1" start "$2"
}

# The guest writes a byte over the ninth MiB of its first disk, and flushes.
mark() { guest_io "$1" "$2" 0 "write -q -P $3 8M 1M" flush; } # HOST VM BYTE
has_mark() { on "$1" qemu-io -r -U -c "read -q -P $3 8M 1M" "$2"; }    # HOST FILE BYTE

# The file that a VM's first disk writes to.
disk_of() { active_disk "$@" | grep .; } # HOST VM

# Daemons that start from now on run this shell code before qemu-img, with its arguments.
wrap_qemu_img() { # CODE
    export PROGRAMS=$SHARED/programs
    mkdir -p "$PROGRAMS"
    printf '#!/bin/bash\n%s\nexec %s "$@"\n' "$1" "$(command -v qemu-img)" >"$PROGRAMS/qemu-img"
    chmod +x "$PROGRAMS/qemu-img"
}
