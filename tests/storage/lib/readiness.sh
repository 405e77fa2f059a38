# Waits for the state in which a command is accepted, so that a case gives it once. None of these changes anything.

# The daemon hears this host, knows its VMs, and gets an answer to a request.
hears() { # AT HOST
    says "$1" status ".carrier_up and any(.hosts[]; .name == \"$2\" and .state == \"alive\" and .hypervisor_up and .vms_told)"
    says "$1" replicas "all(.unreachable[]; . != \"$2\")"
}

# After a start of a daemon, or an outage of the link: these hosts, by default all, hear each other.
await_contact() { # [HOST...]
    local at host
    (($#)) || set -- "${HOSTS[@]}"
    for at; do
        for host; do eventually hears "$at" "$host"; done
    done
}

has_no_migration() { # HOST VM_UUID
    local records
    records=$(host_path "$1" /var/lib/lifeboat)
    [[ ! -e $records/incoming/$2.json && ! -e $records/outgoing/$2.json ]] || fail "$1 has yet to clean up after a migration"
}

is_at_rest() { # HOST VM
    local host uuid
    uuid=$(virsh_at "$1" domuuid "$2")
    for host in "${HOSTS[@]}"; do
        has_power "$host" || continue
        has_no_migration "$host" "$uuid"
        says "$host" vms "[.[] | select(.name == \"$2\" and .heard) | [.host, .state]] == [[\"$1\", \"resting\"]]"
        says "$host" owners "all(.vms[] | select(.name == \"$2\"); [.owners[].host] == [\"$1\"])"
    done
}

# After a move that no command has followed to its end, or the return of a former host: every host with power knows
# that the VM is only on this one, and has cleaned up.
await_rest() { eventually is_at_rest "$@"; } # HOST VM

# The same, and the daemon has made the round that it owes after a recovery or a fault. It repeats that one by itself.
await_replica() { # HOST VM
    await_rest "$@"
    eventually says "$1" replicas "any(.replicas[]; .name == \"$2\" and .host == \"$1\" and .state != \"detached\"
        and (.requested | not) and .problem == null)"
}

# After a boot or a recovery: the host owns the VM, and its hook no longer holds it.
await_release() { # HOST VM
    eventually says "$1" owners "any(.vms[]; .name == \"$2\" and [.owners[].host] == [\"$1\"]) and all(.fenced[]; .name != \"$2\")"
}

# The host has a complete copy whose source is silent, and advises `cancel --declare-dead`.
awaits_commit() { says "$1" vms 'any(.[].reasons[]; contains("--declare-dead") and endswith("[awaiting-commit]"))'; } # HOST
