# The evidence for cases/random-owners.sh. It comes from libvirt and the disks, never from Lifeboat.
#
# Each write is a unique line in a block of its own. $WORK/VM.flushed lists them all. $WORK/VM.current lists those
# that the VM itself must have: all since an operator last chose another copy of its disk.

VMS=(db web shared)

is_active() { has_power "$1" && [[ -e $LIFEBOAT_LAB_DIR/hosts/$1/run/libvirt/qemu/$2.pid ]]; } # HOST VM
is_defined() { [[ -e $LIFEBOAT_LAB_DIR/hosts/$1/etc/libvirt/qemu/$2.xml ]]; } # HOST VM
has_copy() { is_defined "$@" || is_active "$@"; } # HOST VM

# Prints the hosts where a VM runs.
runners() { # VM
    local host
    for host in "${HOSTS[@]}"; do
        if is_active "$host" "$1" && [[ $(state "$host" "$1") == running ]]; then echo "$host"; fi
    done
}

runs() { [[ -n $(runners "$1") ]]; }

# Writes and flushes a block through each running VM. A write that fails, as during a switchover, does not count.
write_everywhere() {
    local vm host line
    writes=$((${writes:-0} + 1))
    ((writes <= 4096)) || fail "the disks have no room for more writes; lower STEPS"
    for vm in "${VMS[@]}"; do
        for host in $(runners "$vm"); do
            # Unlike a guest, the monitor could write after QEMU has paused for a switchover.
            ! is_active_elsewhere "$host" "$vm" || continue
            line="write-$writes-of-$vm-at-$host"
            printf '%-511s\n' "$line" >"$SHARED/block"
            attempt guest_io "$host" "$vm" 0 "write -q -s $SHARED/block $((2097152 + (writes - 1) * 512)) 512" flush
            ((ATTEMPT == 0)) || continue
            echo "$line" | tee -a "$WORK/$vm.current" >>"$WORK/$vm.flushed"
        done
    done
}

is_active_elsewhere() { # HOST VM
    local host
    for host in "${HOSTS[@]}"; do
        if [[ $host != "$1" ]] && is_active "$host" "$2"; then return 0; fi
    done
    return 1
}

allow_older_disk() { [[ $1 == shared ]] || : >"$WORK/$1.current"; } # VM

# Prints the lines of a list that are in none of the images. Each image is read without its backing file.
missing_writes() { # LIST IMAGE...
    local file missing
    missing=$(<"$1")
    for file in "${@:2}"; do
        [[ -n $missing ]] || break
        qemu-img convert -O raw "json:{'driver':'qcow2','backing':null,'file.locking':'off','file.filename':'$file'}" \
            "$WORK/raw" 2>/dev/null || continue
        missing=$(grep -vxFf <(LC_ALL=C grep -ao 'write-[0-9a-z-]*' "$WORK/raw") <<<"$missing" || true)
    done
    echo "$missing"
}

expect_writes_kept() { # VM
    local missing
    local -a files
    # A scan can miss an image that is being renamed or merged. A lost write is missing from every scan.
    for _ in 1 2 3; do
        mapfile -t files < <(find "$SHARED" "$LIFEBOAT_LAB_DIR"/hosts/*"$IMAGES" -type f -name "*$1.*" ! -name '*-scratch*')
        missing=$(missing_writes "$WORK/$1.flushed" "${files[@]}")
        [[ -n $missing ]] || return 0
    done
    fail "no image has ${missing//$'\n'/, }; read ${files[*]}"
}

expect_current_disk() { # HOST VM
    local file
    file=$(active_disk "$1" "$2")
    [[ $file == "$SHARED"/* ]] || file=$(host_path "$1" "$file")
    expect_equal "writes that $2 lacks at $1" "$(missing_writes "$WORK/$2.current" "$file")" ''
}

expect_single_instances() {
    local vm
    for vm in "${VMS[@]}"; do
        # The hosts are asked in turn, so one look can see a VM both before and after its switchover.
        if [[ $(runners "$vm") == *$'\n'* && $(runners "$vm") == *$'\n'* ]]; then
            fail "$vm runs twice: $(runners "$vm" | xargs)"
        fi
    done
    if grep 'Failed to get "write" lock' "$LIFEBOAT_LAB_DIR"/hosts/*/var/log/libvirt/qemu/shared.log; then
        fail "only QEMU's image lock prevented a second instance of shared"
    fi
}

expect_guarantee() {
    local vm host
    for vm in "${VMS[@]}"; do
        printf '   %s:' "$vm"
        for host in "${HOSTS[@]}"; do
            if is_active "$host" "$vm"; then printf ' %s' "$host"; elif has_copy "$host" "$vm"; then printf ' (%s)' "$host"; fi
        done
    done
    echo
    expect_single_instances
    for vm in "${VMS[@]}"; do expect_writes_kept "$vm"; done
}
