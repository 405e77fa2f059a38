# The hosts' file systems: sparse images on loop devices, which a power cut shuts down without a flush.
#
# $lab/volumes/HOST-NAME.img is mounted at $lab/volumes/HOST-NAME. Its directories are bound to their places below
# $lab/hosts/HOST, so that a test reaches them whether or not the host has power.

volume_directories=(/etc/libvirt /etc/lifeboat /var/lib/libvirt /var/lib/lifeboat)

# A caller that sets OWN_MOUNTS mounts file systems of its own below hosts/HOST, and cuts them itself.
default_layout() {
    if [[ -n ${OWN_MOUNTS:-} ]]; then echo none; else echo "${LIFEBOAT_LAB_LAYOUT:-split}"; fi
}

# Prints why hosts cannot have file systems of their own, or nothing if they can.
volumes_obstacle() { # LAYOUT
    local type
    if [[ $1 == none ]]; then
        echo "the layout is none"
    elif [[ ! -b $(losetup --find 2>/dev/null) ]]; then
        echo "this machine has no loop devices"
    else
        for type in xfs ext4; do
            grep -qw "$type" /proc/filesystems || modprobe -q "$type" 2>/dev/null || { echo "the kernel has no $type" && break; }
        done
    fi
}

has_volumes() { [[ -d $lab/volumes ]]; }

# Fails, with the reason, if a power cut of this lab keeps unsynced data. Before `up`, it answers for the defaults.
volumes_check() {
    local obstacle=''
    if [[ -e $lab/no-volumes ]]; then
        obstacle=$(<"$lab/no-volumes")
    elif ! has_volumes; then
        obstacle=$(volumes_obstacle "$(default_layout)")
    fi
    [[ -z $obstacle ]] || fail "a power cut keeps unsynced data, because $obstacle"
}

# The mount point of the file system that holds a path of a host.
volume_of() { # HOST PATH
    case $(<"$lab/layout"):$2/ in
        images:/var/lib/libvirt/* | split:/var/lib/libvirt/*) echo "$lab/volumes/$1-images" ;;
        split:/var/lib/lifeboat/*) echo "$lab/volumes/$1-state" ;;
        *:/var/lib/libvirt/* | *:/var/lib/lifeboat/* | *:/etc/libvirt/* | *:/etc/lifeboat/* | *:/etc/) echo "$lab/volumes/$1-root" ;;
        *) fail "$2 is on no file system of the host's own; those hold ${volume_directories[*]}" ;;
    esac
}

volumes_of() { # HOST
    local name
    for name in root images state; do
        [[ ! -e $lab/volumes/$1-$name.img ]] || echo "$lab/volumes/$1-$name"
    done
}

volume_print() {
    require_host "${1:-}"
    volumes_check
    volume_of "$1" "${2:?a path must be named}"
    volume_require_own "$(volume_of "$1" "$2")"
}

# Freezing, filling or shutting down any other file system would harm the machine.
volume_require_own() { # MOUNT_POINT
    local device
    device=$(findmnt -n -o SOURCE --mountpoint "$1") || device=''
    [[ $device =~ ^/dev/loop[0-9]+$ && $(<"/sys/block/${device#/dev/}/loop/backing_file") -ef $1.img ]] ||
        fail "$1 is not a mounted volume of this lab"
}

volumes_create() { # FILE_SYSTEM LAYOUT
    local obstacle
    obstacle=$(volumes_obstacle "$2")
    if [[ -n $obstacle ]]; then
        echo "$obstacle" >"$lab/no-volumes"
        [[ $2 == none ]] || echo "lab: $obstacle; SKIPPED: the loss of unsynced data in power cuts" >&2
        return
    fi
    mkdir "$lab/volumes"
    echo "$1" >"$lab/fs"
    echo "$2" >"$lab/layout"
    volumes_start_keeper
    on_each_host volumes_format
}

volumes_type() { # HOST
    local type ip
    type=$(<"$lab/fs") ip=$(<"$lab/hosts/$1/ip")
    if [[ $type != mixed ]]; then echo "$type"; elif ((${ip##*.} % 2)); then echo xfs; else echo ext4; fi
}

volumes_format() { # HOST
    local directory volume size
    for directory in /var/lib/libvirt /var/lib/lifeboat /etc; do
        volume=$(volume_of "$1" "$directory")
        [[ ! -e $volume.img ]] || continue
        size=8G
        [[ $directory != /var/lib/libvirt ]] || size=128G
        "volume_format_$(volumes_type "$1")" "$volume.img" "$size"
    done
    volumes_mount "$1"
}

volume_format_ext4() { # IMAGE SIZE
    truncate -s "$2" "$1"
    mkfs.ext4 -q -T largefile -E lazy_journal_init=1 "$1"
}

# mkfs.xfs writes 64 MiB of zeros, so each size is made once and then copied without them.
volume_format_xfs() { # IMAGE SIZE
    local empty=$cache/empty-$2.xfs
    (
        flock 9
        [[ ! -e $empty ]] || exit 0
        truncate -s "$2" "$empty.new"
        mkfs.xfs -q -f "$empty.new"
        fallocate --dig-holes "$empty.new"
        sync "$empty.new"
        mv "$empty.new" "$empty"
    ) 9>"$empty.lock"
    cp --sparse=always "$empty" "$1"
}

volumes_mount() { # HOST
    local volume directory type options=loop
    type=$(volumes_type "$1")
    case $type in
        xfs) options+=,nouuid ;;
        # By default ext4 commits its journal every 5 s, which would hide most missing syncs.
        ext4) options+=,commit=600 ;;
    esac
    for volume in $(volumes_of "$1"); do
        mkdir "$volume"
        mount -t "$type" -o "$options" "$volume.img" "$volume"
    done
    for directory in "${volume_directories[@]}"; do
        volume=$(volume_of "$1" "$directory")
        mkdir -p "$volume$directory" "$lab/hosts/$1$directory"
        mount --bind "$volume$directory" "$lab/hosts/$1$directory"
    done
}

# Every host that has started since, in any lab, has copies of these mounts. Removing a mount point ends those too.
volumes_unmount() { # HOST
    local point
    for point in "${volume_directories[@]/#/$lab/hosts/$1}" $(volumes_of "$1"); do
        umount --lazy "$point" 2>/dev/null || true
        [[ ! -d $point ]] || rmdir "$point"
    done
}

volume_is_released() { [[ -z $(losetup --associated "$1.img") ]]; }

# From here on, nothing more reaches the image. The ioctl is the same for XFS and ext4.
volume_shut_down() { # MOUNT_POINT
    volume_require_own "$1"
    xfs_io -x -c shutdown "$1"
}

# Leaves the files of a host that has ended as its next boot finds them.
volumes_lose_unsynced() { # HOST
    has_volumes || return 0
    local volume
    for volume in $(volumes_of "$1"); do volume_shut_down "$volume"; done
    volumes_unmount "$1"
    for volume in $(volumes_of "$1"); do
        wait_until 60 "the release of $volume; does the test hold a file of $1 open?" volume_is_released "$volume"
    done
    volumes_mount "$1"
}

# Makes all that a host has written durable. A thaw also restarts the 30 s after which XFS writes its log by itself.
volumes_settle() { # HOST
    has_volumes || return 0
    local volume
    for volume in $(volumes_of "$1"); do
        volume_require_own "$volume"
        (
            trap '' HUP INT TERM
            flock 9
            # Something else, such as a snapshot of this machine, may have frozen it.
            wait_until 20 "a freeze of $volume" fsfreeze --freeze "$volume"
            fsfreeze --unfreeze "$volume"
        ) 9>"$volume.lock"
    done
}

# Ends the mounts of all hosts, and with them the loop devices. What is not yet written is dropped.
volumes_release() {
    has_volumes || return 0
    local host volume
    for host in $(host_names); do
        for volume in $(volumes_of "$host"); do
            (
                volume_require_own "$volume"
                fsfreeze --unfreeze "$volume" || true
                volume_shut_down "$volume"
            ) 2>/dev/null &
            wait $! || true
        done
        volumes_unmount "$host"
    done
}

# Mounts outlive processes. So a process waits for the WAN's end, and then ends the hosts and their mounts.
# Its lock tells other labs that this one lives.
volumes_start_keeper() {
    (
        flock 9
        LIFEBOAT_LAB_DIR=$lab setsid "$here/lab" keep "$lab/keeper-pid" </dev/null >>"$lab/keeper.log" 2>&1 &
    ) 9>"$lab/keeper.lock"
    wait_until 30 "start of the keeper" test -s "$lab/keeper-pid"
}

volumes_keep() { # PID_FILE
    local pid_file
    echo $$ >"$1"
    tail --pid="$(<"$lab/wan-pid")" -f /dev/null 9>&-
    for pid_file in "$lab"/hosts/*/pid; do end_namespace "$pid_file"; done
    volumes_release
}

# Ends the mounts of other labs that were killed together with their keepers.
volumes_sweep() {
    local other
    for other in $(findmnt -rn -t xfs,ext4 -o TARGET | sed -nE 's,/volumes/[A-Za-z0-9-]+-(root|images|state)$,,p' | sort -u); do
        [[ -e $other/keeper.lock ]] || continue
        (
            lab=$other
            flock --nonblock 9 && ! lab_lives && volumes_release
        ) 2>/dev/null 9<"$other/keeper.lock" || true
    done
}
