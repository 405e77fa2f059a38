# Ownership: a cluster with the boot hook, lost hosts, and evidence from libvirt and the disks.

# Starts the daemons with init, invite and join. Each host has the boot hook from its next boot on.
join_cluster() {
    local host
    lifeboat_at a1 init a1 --site A --address "$(address a1):7420" >/dev/null
    confine a1
    start_daemon a1
    eventually lifeboat_at a1 status
    for host in "${HOSTS[@]}"; do
        install_gate "$host"
        [[ $host == a1 ]] || join_host "$host" a1
    done
    await_cluster
}

join_host() { # HOST INVITER
    local site=${1:0:1}
    lifeboat_at "$1" join "$(lifeboat_at "$2" invite)" --site "${site^}" --name "$1" >/dev/null
    confine "$1"
    start_daemon "$1"
}

await_cluster() {
    local host
    for host in "${HOSTS[@]}"; do
        eventually says "$host" status ".carrier_up and [.hosts[] | select(.state == \"alive\" and .hypervisor_up and .vms_told)][$((${#HOSTS[@]} - 1))]"
    done
}

stop_daemon() { # HOST
    lab kill "$1" lifeboat TERM
    eventually test -e "$(host_path "$1" /spawn/lifeboat.exit)"
}

# Cuts the power of hosts, and waits until the observer has noticed.
lose() { # OBSERVER HOST...
    local host
    blackout "${@:2}"
    for host in "${@:2}"; do eventually misses "$1" "$host"; done
}

# Whether a filter holds for a command's JSON, whatever its exit code. Leaves that in $WORK/COMMAND.json.
says() { # HOST COMMAND FILTER
    lifeboat_at "$1" "$2" --json >"$WORK/$2.json" || true
    expect_json "$2" "$3"
}

misses() { says "$1" status "any(.hosts[]; .name == \"$2\" and .state != \"alive\" and .state != \"suspected\")"; } # AT HOST
can_recover() { misses "$@" && expect_json status "any(.hosts[]; .name == \"$1\" and .hypervisor_up and .vms_told)"; } # AT LOST_HOST
lists() { says "$1" vms "any(.[]; .name == \"$2\" and .host == \"$3\")"; } # AT VM HOST
owned_by() { says "$1" owners "[.vms[] | select(.name == \"$2\") | .owners[].host] == [\"$3\"]"; } # AT VM HOST
is_fenced() { says "$1" owners "any(.fenced[]; .name == \"$2\" and (.fence | tostring | test(\"$3\")))"; } # HOST VM PATTERN
has_standby() { says "$1" owners "any(.vms[]; .name == \"$2\" and any(.standbys[]; . == \"$3\"))"; } # AT VM HOST
keeps_definition() { grep "\"name\": *\"$2\"" "$(host_path "$1" "/var/lib/lifeboat/kept/$3/index.json")"; } # AT VM HOST
has_alarm() { says "$1" status "any(.. | strings; test(\"$2.*vm-conflict\"))"; } # HOST VM
has_no_alarm() { says "$1" status '.conflicts == [] and (tostring | contains("vm-conflict") | not)'; } # HOST

# A running VM with autostart and the disk $IMAGES/NAME.qcow2.
local_vm() { # HOST NAME [options of virt-install]
    image "$1" "$IMAGES/$2.qcow2"
    boot "$1" "$2" --disk "$IMAGES/$2.qcow2" "${@:3}"
    virsh_at "$1" autostart "$2"
}

# Makes one recovery point of each VM. No other round follows by itself.
protect_once() { # HOST TO VM...
    local vm
    for vm in "${@:3}"; do eventually lists "$1" "$vm" "$1"; done
    lifeboat_at "$1" protect "${@:3}" --to "$2" --every 1h --wait
}

# Runs `recover` once. Leaves the result in $WORK/recover.json.
recover_at() { # HOST [arguments]
    lifeboat_at "$1" recover --source-is-off --json "${@:2}" | tee "$WORK/recover.json"
}

# Whether an image has the data of `write_live`.
has_write() { on "$1" qemu-io -r -U -c "read -q -P $3 4M 1M" "$2"; } # HOST FILE BYTE
active_disk() { virsh_at "$1" domblklist "$2" | awk '$1 == "vda" { print $2 }'; } # HOST VM

expect_state() { # HOST VM STATE
    local found reader=state
    [[ $3 != running ]] || reader=lasting_state
    found=$($reader "$1" "$2") || fail "state of $2 at $1: the command that gives the value has failed"
    expect_equal "state of $2 at $1" "$found" "$3"
}

expect_runs_with() { # HOST VM BYTE
    expect_state "$1" "$2" running
    has_write "$1" "$(active_disk "$1" "$2")" "$3" || fail "$2 at $1 lacks write $3"
}

# The write is in an image that is no replica, so no round will overwrite it.
expect_write_kept() { # HOST VM BYTE
    local file
    for file in $(on "$1" find "$IMAGES" -name "*$2.qcow2*" ! -name '*.lifeboat-replica-*' ! -name '*-blocks*'); do
        if has_write "$1" "$file" "$3"; then return; fi
    done
    fail "write $3 of $2 is in no image at $1: $(on "$1" ls -lA "$IMAGES")"
}

# A new write reaches the standby host, without the operator naming that host again.
expect_protected() { # HOST VM STANDBY BYTE
    write_live "$1" "$2" "$4"
    eventually says "$1" replicas "any(.replicas[]; .name == \"$2\" and .host == \"$1\" and .replica_host == \"$3\" and .state != \"detached\")"
    lifeboat_at "$1" protect "$2" --wait
    eventually has_write "$3" "$(replica_file "$3" "$2.qcow2")" "$4"
}

# Counts the QEMU processes that libvirt has ever launched for a VM, so it also finds a short second instance.
starts() { # HOST VM
    find "$(host_path "$1" /var/log/libvirt)" -path "*/qemu/$2.log" -exec cat {} + | awk '/: starting up libvirt/ { n++ } END { print n + 0 }'
}

expect_starts() { # HOST VM COUNT
    local count
    count=$(starts "$1" "$2")
    expect_equal "starts of $2 at $1" "$count" "$3"
}

# The daemon repeats a start that the hook has refused, such as an autostart, and may come first.
start_unless_running() { virsh_at "$1" start "$2" || expect_state "$1" "$2" running; } # HOST VM

expect_start_refused() { # HOST VM
    if virsh_at "$1" start "$2" 2>"$WORK/refusal"; then fail "$2 started at $1"; fi
    expect_output 'Hook script' cat "$WORK/refusal"
}
