# Standby replicas and recovery.

# Installs the packaged hook, for the binary under test. libvirt finds it at the host's next boot.
install_gate() { # HOST
    local hook
    hook=$(host_path "$1" /etc/libvirt/hooks/qemu.d/lifeboat)
    mkdir -p "${hook%/*}"
    sed "s|^for lifeboat in .*;|for lifeboat in '$LB';|" "${lib:?}/../../../node/packaging/libvirt-hook" >"$hook"
    chmod +x "$hook"
    sync "$hook" "${hook%/*}"
}

# Has libvirt load the hook on all hosts now. Without it, images get no dirty bitmaps.
load_hooks() {
    local host
    for host in "${HOSTS[@]}"; do
        install_gate "$host"
        lab libvirtd "$host" kill
        lab libvirtd "$host" start
    done
}

# The checksum of what a guest sees of an image.
contents() { # HOST FILE
    local copy=$SHARED/contents-$BASHPID
    on "$1" qemu-img convert -U -O raw "$2" "$copy" && md5sum <"$copy" && rm "$copy"
}

replica_contents() { # HOST NAME_OF_IMAGE
    local replica
    replica=$(replica_file "$1" "$2")
    # Rounds go there while a test copy reads the replica.
    if on "$1" test -e "$replica.backlog"; then replica+=.backlog; fi
    contents "$1" "$replica"
}

expect_replica_equals() { # HOST FILE REPLICA_HOST
    local disk replica
    disk=$(contents "$1" "$2")
    replica=$(replica_contents "$3" "${2##*/}")
    expect_equal "replica of $2" "$replica" "$disk"
}

has_no_overlay() { expect_no_output lifeboat-overlay virsh_at "$1" domblklist "$2"; } # HOST VM

# Waits for a new recovery point. Leaves the result in $WORK/protect.json.
protect() { # VM [options]
    lifeboat protect "$@" --wait --json >"$WORK/protect.json" || return
    jq -c '.replicas[] | {name, replica_host, last_round}' "$WORK/protect.json"
}

expect_round() { # FILTER: holds for the last round of `protect`
    expect_json protect ".replicas[0].last_round | $1"
}

replica_says() { # VM FILTER
    lifeboat replicas --json | tee /dev/stderr | jq -e --arg vm "$1" "[.replicas[] | select(.name == \$vm)] | $2"
}

replica_file() { # HOST NAME_OF_IMAGE
    on "$1" find "$IMAGES" -name ".$2.lifeboat-replica-????????????"
}

# All that a VM's QEMU has read since it started.
read_mib() { # HOST VM
    on "$1" cat "/proc/$(on "$1" cat "/run/libvirt/qemu/$2.pid")/io" | awk '/^rchar/ { print int($2 / 1048576) }'
}

# Prints each disk's chain, as the running guest and as the persistent definition have it.
chains() { # HOST VM
    local flag
    for flag in --security-info --inactive; do
        virsh_at "$1" dumpxml "$2" "$flag" --xpath '//disk/driver | //disk/source' | sed 's/ index="[0-9]*"//; s/ discard="unmap"//'
    done
    virsh_at "$1" checkpoint-list "$2" --name | sed '/^$/d'
}

has_chains() { # HOST VM CHAINS
    diff <(echo "$3") <(chains "$1" "$2") && expect_nothing on "$1" find "$IMAGES" -name '*.lifeboat-overlay.qcow2'
}

# The number of the last write that the lab's guest has reported for a disk.
last_write() { # VM TARGET
    lab console "$1" | tr -d '\r' | awk -v disk="$2" '
        $2 == "DISK" && NF == 6 && $4 == disk && substr($6, 9) + 0 > last { last = substr($6, 9) + 0 }
        END { print last + 0 }'
}

# A recovered guest repeats the writes after its recovery point, which `lab check` would count as lost.
forget_consoles() { # VM
    local host file
    for host in "${HOSTS[@]}"; do
        file=$(host_path "$host" "/var/log/libvirt/console/$1.log")
        [[ ! -e $file ]] || mv "$file" "${file%.log}-until-$SECONDS.log"
    done
}

# The guest has booted once since `forget_consoles`, and has verified that each disk is as it was after some write.
# It writes to vda and then to vdb, a block or two at a time, so at any one instant vda is at most that far ahead.
expect_recovery_point() { # VM OLDEST_WRITE
    local -a found
    expect_guest_well "$1" 1
    mapfile -t found < <(lab console "$1" | awk '$2 == "DISK" && NF == 6 && !seen[$4]++ { print $4, substr($5, 7) }' | sort | cut -d' ' -f2)
    ((found[1] >= $2)) || fail "the recovery point ends at write ${found[1]}, before $2"
    ((found[0] >= found[1] && found[0] - found[1] <= 2)) || fail "the disks are of different instants: ${found[*]}"
}

is_lost() { lifeboat_at "$1" status --json | jq -e --arg host "$2" '.hosts[] | select(.name == $host) | .state != "alive" and .state != "suspected"'; } # AT HOST

points_of() { lifeboat_at "$1" points "$2" --json | jq -r '.points[].time'; } # AT VM
points_at() { lifeboat_at "$1" points "$2" --json | jq -er --arg host "$1" '.points[] | select(.host == $host) | .time'; } # HOST VM: those that it keeps
exported() { lifeboat_at "$1" export "${@:2}" --json | jq -er '.files[0]'; } # HOST VM [options]: the first disk's file
latest_point() { points_of "$@" | tail -n 1; } # AT VM
have_one_instant() { expect_equal "times of the group's points" "$(latest_point "$1" "$2")" "$(latest_point "$1" "$3")"; } # AT VM VM

# The checksum of a point of a VM's first disk.
point_contents() { # HOST VM TIME
    local -a files
    mapfile -t files < <(lifeboat_at "$1" export "$2" --at "$3" --json | jq -r '.files[]')
    contents "$1" "${files[0]}"
    on "$1" rm "${files[@]}"
}

test_recovery() { lifeboat recover --test --json "$@" | tee "$WORK/test.json"; }

# After a power cut, libvirt leaves its own directory of every domain behind.
has_no_test_copies() { # HOST
    expect_no_output lifeboat-test vms_at "$1"
    expect_nothing on "$1" ip netns
    expect_exit 1 on "$1" pgrep dnsmasq
    expect_nothing on "$1" find /var/lib/libvirt -ignore_readdir_race ! -name 'domain-*' -name '*lifeboat-test*' -o -name '*.test.qcow2'
}
