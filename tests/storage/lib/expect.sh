# Assertions. Each ends the case if it does not hold.

# A command that fails in "$(...)" does not end the case, and leaves nothing, or a count of 0, to compare.
# Its status is in $? when the assertion begins.
expect_measured() { # STATUS WHAT ACTUAL
    [[ $1 == 0 || -n $3 && $3 != 0 ]] || fail "$2: the command that gives the value has failed"
}

expect_equal() { # WHAT ACTUAL EXPECTED
    expect_measured $? "$1" "$2"
    [[ $2 == "$3" ]] || fail "$1: expected '$3', got '$2'"
}

expect_below() { # WHAT NUMBER LIMIT
    expect_measured $? "$1" "$2"
    [[ -n $2 && $2 -lt $3 ]] || fail "$1: expected less than $3, got '$2'"
}

expect_exit() { # CODE COMMAND...
    local status=0
    "${@:2}" || status=$?
    expect_equal "exit code of ${*:2}" "$status" "$1"
}

expect_output() { # TEXT COMMAND...
    local output
    output=$("${@:2}")
    [[ $output == *"$1"* ]] || fail "${*:2}: '$1' is missing from: $output"
}

# The command succeeds, and its output lacks the text.
expect_no_output() { # TEXT COMMAND...
    local output
    output=$("${@:2}") || fail "${*:2} has failed"
    [[ $output != *"$1"* ]] || fail "${*:2}: '$1' is in: $output"
}

# The command succeeds, and prints nothing but white space.
expect_nothing() { # COMMAND...
    local output
    output=$("$@") || fail "$* has failed"
    [[ $output != *[![:space:]]* ]] || fail "$* prints: $output"
}

expect_refusal() { # TEXT COMMAND...
    local output
    if output=$("${@:2}" 2>&1); then fail "${*:2} has succeeded: $output"; fi
    [[ $output == *"$1"* ]] || fail "${*:2}: '$1' is missing from: $output"
}

expect_json() { # NAME FILTER: holds for $WORK/NAME.json
    [[ $(jq "$2" "$WORK/$1.json") == true ]] || fail "$2 does not hold for the $1: $(jq -c . "$WORK/$1.json")"
}

expect_planned() { # VM HOST
    expect_json plan "any(.vms[]; .name == \"$1\" and .to == \"$2\")"
}

expect_blocked() { # VM FINDING_CODE
    expect_json plan "any(.vms[]; .name == \"$1\" and .to == null and (.reasons | tostring | contains(\"[$2]\")))"
}

# Prints "HOST STATE" for every host with power that has a VM of this name, or that may have one.
copies() { # VM [HOST_WHOSE_LASTING_STATE_COUNTS]
    local host reader
    for host in "${HOSTS[@]}"; do
        reader=state
        [[ $host != "${2:-}" ]] || reader=lasting_state
        if has_power "$host"; then $reader "$host" "$1" | sed "/^$/d; s/^/$host /" || echo "$host unknown"; fi
    done
}

expect_only_at() { # HOST VM STATE
    [[ $(copies "$2") != "$1 $3" ]] || return 0
    expect_equal "copies of $2" "$(copies "$2" "$1")" "$1 $3"
}

checksum() { on "$1" sha256sum "$2" | cut -d' ' -f1; }

# Records the state of each of a host's VMs, and its disks as the guest sees them.
remember() { # HOST
    local vm vms target path
    vms=$(vms_at "$1")
    for vm in $vms; do
        mkdir -p "$WORK/before/$vm"
        state "$1" "$vm" >"$WORK/before/$vm/state"
        disks_of "$1" "$vm" >"$WORK/before/$vm/disks"
        while read -r target path; do
            on "$1" qemu-img convert -U -O raw "$path" "$WORK/before/$vm/$target"
        done <"$WORK/before/$vm/disks"
    done
}

# Compares with what was remembered. SKIP leaves out the start of each virtio disk, for a guest that
# has kept writing there and verifies that part itself.
expect_same_disks() { # HOST VM [SKIP]
    local target path before=$WORK/before/$2
    disks_of "$1" "$2" >"$WORK/disks"
    expect_equal "disks of $2" "$(cut -d' ' -f1 "$WORK/disks")" "$(cut -d' ' -f1 "$before/disks")"
    while read -r target path; do
        if [[ -n ${3:-} && $target == vd* ]]; then
            on "$1" qemu-img convert -U -O raw "$path" "$WORK/now"
            cmp -i "$3" "$before/$target" "$WORK/now" || fail "$target of $2 differs at $1"
        else
            on "$1" qemu-img compare -qU "$before/$target" "$path" || fail "$target of $2 differs at $1"
        fi
    done <"$WORK/disks"
}

# Each VM exists only at this host, in the remembered state and with the remembered disks.
expect_intact() { # HOST VM...
    local vm was
    for vm in "${@:2}"; do
        was=$(<"$WORK/before/$vm/state")
        eventually expect_only_at "$1" "$vm" "$was"
        expect_same_disks "$1" "$vm"
    done
}

# The same, and each starts from its persistent definition. They are left shut off.
expect_arrived() { # HOST VM...
    local vm
    expect_intact "$@"
    for vm in "${@:2}"; do
        [[ $(state "$1" "$vm") == 'shut off' ]] || virsh_at "$1" destroy "$vm"
        virsh_at "$1" start "$vm"
        virsh_at "$1" destroy "$vm"
        echo "ok: $vm arrived at $1"
    done
}

guest_says() { # VM FILTER
    lab check "$1" | tee "$WORK/guest.json" /dev/stderr | jq -e "$2"
}

# The lab's guest completes a verification pass that starts after this call, and has never seen a fault.
expect_guest_well() { # VM BOOTS
    local passes
    passes=$(lab check "$1" | jq .passes)
    eventually guest_says "$1" ".passes >= $passes + 2 or .corrupt + .panics > 0"
    expect_json guest ".boots == $2 and .disk_writes > 0 and .corrupt + .panics + .both == 0"
}
