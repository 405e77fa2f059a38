# The verdict on whether VMs would survive. A case sources this after case.sh.

# Has doctor check everything anew. Leaves the verdict in $WORK/verdict-HOST.json, and returns doctor's status.
judge() { # HOST
    local status=0
    lifeboat_at "$1" doctor --json >"$WORK/doctor.json" || status=$?
    jq -e .survival "$WORK/doctor.json" >"$WORK/verdict-$1.json"
    return $status
}

# Prints each VM's name, and the level, outcome and code of its verdict on a site's loss.
fates() { # HOST
    jq -r '.vms | sort_by(.name)[] | .name + " " + (.site_loss | [.level, .outcome, (.problem // "" | scan("[a-z-]+(?=]$)"))] | join(" "))' \
        "$WORK/verdict-$1.json"
}

expect_fates() { # HOST LINE...
    judge "$1" || true
    expect_equal "verdict at $1" "$(fates "$1")" "$(printf '%s\n' "${@:2}")"
}

# A running VM whose boot loader writes one sector through the BIOS, and halts.
boot_loader_vm() { # HOST NAME
    printf '\xb8\1\3\xb9\2\0\xb6\0\xbb\0\x7c\xcd\x13\xfa\xf4\xeb\xfd' >"$SHARED/raw"
    truncate -s 510 "$SHARED/raw"
    printf '\x55\xaa' >>"$SHARED/raw"
    truncate -s 32M "$SHARED/raw"
    on "$1" qemu-img convert -f raw -O qcow2 "$SHARED/raw" "$IMAGES/$2.qcow2"
    boot "$1" "$2" --disk "$IMAGES/$2.qcow2" --video vga \
        --serial tcp,source.mode=bind,source.host=127.0.0.1,source.service=4555
}

# Leaves a host so much memory for VMs.
offer_memory() { # HOST MIB
    local total
    total=$(awk '/^MemTotal/ { print $2 }' /proc/meminfo)
    # It must not see the memory that other processes of the machine use.
    sed -E "s/^(MemFree|MemAvailable):.*/\1: $total kB/" /proc/meminfo >"$SHARED/meminfo-$1"
    stop_daemon "$1"
    on "$1" mountpoint -q /proc/meminfo || on "$1" mount --bind "$SHARED/meminfo-$1" /proc/meminfo
    sed -i "s/^memory_reserve = .*/memory_reserve = \"$((total / 1024 - $2))MiB\"/" "$(config "$1")"
    start_daemon "$1"
    await_cluster
}

# Tells a host for how long it runs on battery.
set_runtime() { edit_config "$1" "s/^runtime = .*/runtime = \"$2\"/"; } # HOST TIME
