# Images and VMs.

GUEST=${LIFEBOAT_LAB_CACHE:-/var/cache/lifeboat-lab}

# The first MiB stays zero for the lab's guest; random data follows. Files not named *.raw are qcow2.
image() { # HOST FILE [SIZE [MIB_OF_DATA]]
    local format=qcow2
    [[ $2 != *.raw ]] || format=raw
    dd if=/dev/urandom of="$WORK/data" bs=1M seek=1 count="${4:-2}" status=none
    truncate -s "${3:-32M}" "$WORK/data"
    on "$1" mkdir -p "${2%/*}"
    on "$1" qemu-img convert -f raw -O "$format" "$WORK/data" "$2"
    rm "$WORK/data"
}

# Writes 64 KiB that differ from those of the previous calls to a qcow2 image.
scribble() { # HOST FILE
    scribbles=$((${scribbles:-0} + 1))
    on "$1" qemu-io -f qcow2 -c "write -q -P $scribbles $((1024 + scribbles * 64))k 64k" "$2"
}

overlay() { # HOST FILE BACKING_FILE
    on "$1" qemu-img create -q -f qcow2 -F qcow2 -b "$3" "$2"
    scribble "$1" "$2"
}

seed_iso() { # HOST FILE
    echo "instance-id: $2" >"$WORK/meta-data"
    echo '#cloud-config' >"$WORK/user-data"
    on "$1" genisoimage -quiet -o "$2" -V cidata -J -r "$WORK"/{meta,user}-data
}

# A VM without an operating system, which idles in its firmware. It has only the devices named.
define() { # HOST NAME [options of virt-install]
    local -a defaults=()
    [[ $* == *--network* ]] || defaults+=(--network none)
    [[ $* == *--graphics* ]] || defaults+=(--graphics none)
    [[ $* == *--disk* ]] || defaults+=(--disk none --boot hd)
    [[ $* == *--memory* ]] || defaults+=(--memory 32)
    virsh_at "$1" pool-refresh default
    # virt-install needs the system's Python.
    on "$1" env PATH="/usr/bin:$PATH" virt-install -q --connect qemu:///system --virt-type qemu --osinfo linux2022 \
        --name "$2" --vcpus 1 --import --check all=off --print-xml "${defaults[@]}" "${@:3}" >"$WORK/domain.xml"
    virsh_at "$1" define "$WORK/domain.xml"
}

boot() {
    define "$@"
    virsh_at "$1" start --domain "$2"
}

# Fills a running VM's memory from 16 MiB on with data that neither compresses nor repeats.
randomise_memory() { # HOST VM MIB
    local pid address
    pid=$(on "$1" cat "/run/libvirt/qemu/$2.pid")
    address=$(virsh_at "$1" qemu-monitor-command "$2" --hmp gpa2hva 0x1000000 | grep -o '0x[0-9a-f]*' | tail -n 1)
    on "$1" dd if=/dev/urandom of="/proc/$pid/mem" bs=1M count="$3" seek=$((address)) oflag=seek_bytes conv=notrunc status=none
}

# A VM that runs the lab's guest, which writes and verifies its first DISKS virtio disks.
# KNOBS comes first on its kernel command line, and MEMORY sets its size in MiB.
define_guest() { # HOST NAME DISKS [options of virt-install]
    local knobs="${KNOBS:+$KNOBS }lifeboat.fill_kib=1024 lifeboat.beat_ms=200 lifeboat.pass_ms=1000 lifeboat.disks=$3"
    define "$1" "$2" --memory "${MEMORY:-96}" --controller usb,model=none \
        --boot "kernel=$GUEST/vmlinuz,initrd=$GUEST/initrd,kernel_args=console=ttyS0 quiet no_timer_check cryptomgr.notests $knobs" \
        --serial "file,path=/var/log/libvirt/console/$2.log" --xml ./devices/serial/source/@append=on "${@:4}"
}

boot_guest() {
    define_guest "$@"
    virsh_at "$1" start "$2"
    expect_guest_well "$2" 1
}

policy() { # HOST VM XML
    local -a scope=(--config)
    [[ $(state "$1" "$2") == 'shut off' ]] || scope+=(--live)
    virsh_at "$1" metadata "$2" urn:lifeboat:domain:1 --key lifeboat --set "$3" "${scope[@]}"
}

vms_at() { virsh_at "$1" list --all --name | sed '/^$/d'; }

# Prints nothing if the host does not have the VM.
state() { # HOST VM
    virsh_at "$1" list --all | VM=$2 awk -F '   +' '{ sub(/^ +/, "") } $2 == ENVIRON["VM"] { print $3 }'
}

# The same, after any pause that ends by itself: libvirt's while it starts the guest, and the daemon's while the guest
# leaves an overlay. The daemon records that one from before its beginning until after its end.
lasting_state() { # HOST VM
    local found uuid record before deadline=$((SECONDS + PATIENCE))
    found=$(state "$@") || return
    if [[ $found == paused ]]; then
        uuid=$(virsh_at "$1" domuuid --domain "$2") || return
        record=$(host_path "$1" "/var/lib/lifeboat/protected/$uuid.json")
        while ((SECONDS < deadline)); do
            before=$(version_of "$record")
            found=$(virsh_at "$1" domstate --reason --domain "$2") || return
            [[ $found == paused* ]] || break
            [[ $found == *'starting up'* || $before == *'"pause":'* || $before != "$(version_of "$record")" ]] || break
            sleep 0.1
        done
    fi
    echo "${found% (*}"
}

version_of() { { stat -c %y "$1" && cat "$1"; } 2>/dev/null || true; } # FILE

# Prints the target and path of every disk and CD-ROM of the persistent definition, except network disks.
disks_of() { # HOST VM
    virsh_at "$1" domblklist "$2" --inactive --details |
        awk -v pool="$IMAGES/" 'NF && $1 != "network" { print $3, ($4 ~ /^\// ? "" : pool) $4 }'
}

# Exports a raw image over NBD, and prints the --disk option that uses it.
nbd_disk() { # HOST FILE
    lab spawn "$1" nbd -- qemu-nbd --persistent --shared 8 -f raw -x data "$2"
    eventually on "$1" qemu-img info "nbd://$1/data"
    echo "source.protocol=nbd,source.name=data,source.host.name=$1,source.host.port=10809,driver.type=raw,cache=none"
}

# Gives hosts a node for one new loop device. Its first half is random, and so is the rest if b1 is named first.
device() { # NAME HOST...
    local file=$WORK/$1-$2 loop host major minor held
    head -c 8M /dev/urandom >"$file"
    [[ $2 != b1 ]] || head -c 8M /dev/urandom >>"$file"
    truncate -s 16M "$file"
    loop=$(losetup --find --show "$file")
    # Detaching an open device takes effect at its last close, however this case ends.
    exec {held}<"$loop"
    losetup --detach "$loop"
    read -r major minor < <(stat -Lc '%Hr %Lr' "/dev/fd/$held")
    for host in "${@:2}"; do on "$host" mknod "$IMAGES/$1" b "$major" "$minor"; done
}

genid() { virsh_at "$1" qemu-monitor-command "$2" '{"execute":"query-vm-generation-id"}' | jq -er .return.guid; } # HOST VM

# A qcow2 image that is full of data that can be neither compressed nor deduplicated. This is faster than `image`.
large_image() { # HOST FILE MIB
    { openssl enc -aes-128-ctr -pbkdf2 -pass "pass:$SRANDOM" -in /dev/zero 2>/dev/null || true; } | head -c "$3M" >"$WORK/data"
    on "$1" qemu-img convert -t none -f raw -O qcow2 "$WORK/data" "$2"
    rm "$WORK/data"
}

# Whether a live migration has reached the guest's memory.
sends_memory() { virsh_at "$1" domjobinfo "$2" | grep 'Memory processed:.*MiB'; } # HOST VM
