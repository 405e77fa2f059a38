# Unattended failover: watchdogs, the arbiter, and a record of every QEMU process. A case sources this after case.sh.

INSTANCES=$LIFEBOAT_LAB_DIR/hosts/instances.log

now_ms() { echo $((${EPOCHREALTIME/./} / 1000)); }

# Runs a program outside the hosts, until the case ends.
beside_lab() { # LOG COMMAND...
    setpriv --pdeathsig KILL nice -n -10 "${@:2}" </dev/null >>"$1" 2>&1 &
}

# Starts the lab. The hosts of site C are for arbiters, and are no members.
failover_lab() { # SITE=HOST,HOST...
    lab_up "$@"
    mapfile -t HOSTS < <(printf '%s\n' "${HOSTS[@]}" | grep -v ^c)
    load_hooks
    beside_lab "$INSTANCES" "${lib:?}/../../lab/instances"
}

# Runs a command that needs the operator's key, if the case has set OPERATOR_KEY.
signed() { lifeboat_at "$@" ${OPERATOR_KEY:+--operator-key "$OPERATOR_KEY"}; } # HOST ARGUMENTS...

# Starts the daemons. Each host's watchdog is the socket of `start_watchdog`. LEASE is in seconds.
failover_cluster() {
    local host site token
    local -a options=()
    [[ -z ${OPERATOR_KEY:-} ]] || options=(--require-operator "$("$LB" keygen "$OPERATOR_KEY")")
    for host in "${HOSTS[@]}"; do
        site=${host:0:1}
        if [[ $host == a1 ]]; then
            lifeboat_at a1 init a1 --site A --address "$(address a1)" "${options[@]}" >/dev/null
        else
            token=$(signed a1 invite)
            lifeboat_at "$host" join "$token" --site "${site^}" --name "$host" >/dev/null
        fi
        confine "$host"
        printf '\n[failover]\nwatchdog = "simulated:%s"\n' "$(host_path "$host" /watchdog)" >>"$(config "$host")"
        sync_config "$host"
        start_daemon "$host"
        eventually lifeboat_at "$host" status
    done
    [[ -z ${LEASE:-} ]] || signed a1 config set "failover.lease=${LEASE}s"
    await_cluster
}

start_watchdog() { # HOST...
    local host
    for host; do beside_lab "$(host_path "$host" /watchdog.log)" "$lib/../../lab/watchdog" "$host"; done
    for host; do eventually watchdog_is "$host" disarmed; done
}

# A watchdog that has cut the power is `off`.
watchdog_is() { expect_equal "watchdog of $1" "$(tail -n 1 "$(host_path "$1" /watchdog.log)" | cut -d' ' -f2)" "$2"; } # HOST armed|disarmed|off

expect_resets() { # HOST COUNT
    expect_no_output unknown cat "$(host_path "$1" /watchdog.log)"
    expect_equal "resets of $1" "$(awk '$2 == "expired" { n++ } END { print n + 0 }' "$(host_path "$1" /watchdog.log)")" "$2"
}

join_arbiter() { # HOST
    local token
    token=$(signed a1 invite)
    lifeboat_at "$1" arbiter join "$token" --address "$(address "$1")" --dir /var/lib/lifeboat/arbiter
    start_arbiter "$1"
}

start_arbiter() { lab spawn "$1" arbiter -- setsid "$LB" arbiter run --dir /var/lib/lifeboat/arbiter; } # HOST

stop_arbiter() { # HOST
    lab kill "$1" arbiter TERM
    eventually test -e "$(host_path "$1" /spawn/arbiter.exit)"
}

# Running VMs with autostart, which are protected at site B.
protected_vms() { # HOST VM...
    local vm
    for vm in "${@:2}"; do
        tiny_vm "$1" "$vm"
        virsh_at "$1" autostart "$vm"
        mark "$1" "$vm" 1
    done
    for vm in "${@:2}"; do eventually lists "$1" "$vm" "$1"; done
    lifeboat_at "$1" protect "${@:2}" --to B --every 2s --wait
}

# A daemon finds its watchdog some time after that has appeared.
await_watchdogs() { eventually says "$1" failover '.hosts != [] and all(.hosts[]; .watchdog != null)'; } # AT

enable_failover() { signed "$1" failover enable "${@:2}" --yes; } # AT VM [options]

failover_is() { # AT VM STATE [HOST TO]
    says "$1" failover "any(.vms[]; .name == \"$2\" and .state == \"$3\"${4:+ and .host == \"$4\" and .to == \"$5\"})"
}

# Waits until both hosts say that the VM would be recovered.
await_armed() { # VM HOST TO
    local at
    for at in "$2" "$3"; do eventually failover_is "$at" "$1" armed "$2" "$3"; done
}

# Writes through the VM, and waits until a recovery point has that.
mark_replicated() { # HOST VM BYTE
    mark "$@"
    await_replica "$1" "$2"
    lifeboat_at "$1" protect "$2" --wait
}

has_event() { lifeboat_at "$1" events | grep -E "$2"; } # HOST PATTERN

# These cuts leave each host's way to its own router.
cut_between() { # SITE SITE
    lab wan cut --from "$1" --to "$2"
    lab wan cut --from "$2" --to "$1"
}

isolate() { # SITE
    lab wan cut --from "$1"
    lab wan cut --to "$1"
}

# Stops every process of a host except its guests. Its kernel still answers.
hang() { # HOST
    local init pid
    local -a pids=()
    init=$(<"$(host_path "$1" /pid)")
    for pid in $(pgrep --ns "$init" --nslist pid); do
        [[ $(readlink "/proc/$pid/exe") == */qemu-system-* ]] || pids+=("$pid")
    done
    # Some may have ended meanwhile.
    kill -STOP "${pids[@]}" || true
}

# The time of the last such event, in ms. Fails if there is none.
time_of() { awk -v event="$*" '$2 " " $3 " " $4 == event { at = $1 } END { print at; exit !at }' "$INSTANCES"; } # start|stop VM HOST

# Everything that has happened to a VM's QEMU processes, such as "start a1, stop a1, start b1".
history_of() { awk -v vm="$1" '$3 == vm { printf "%s%s %s", n++ ? ", " : "", $2, $4 }' "$INSTANCES"; } # VM

expect_history() { expect_equal "history of $1" "$(history_of "$1")" "$2"; } # VM HISTORY

# The history is this one now, and after so many seconds.
expect_history_stays() { # SECONDS VM HISTORY
    local until=$((SECONDS + $1 + 1))
    while ((SECONDS < until)); do
        expect_history "$2" "$3"
        sleep 0.5
    done
    expect_history "$2" "$3"
}

# A recovery begins after 1.7 lease periods. This is long enough to see one.
takeover_s() { echo $((${LEASE:-30} * 17 / 10 + 5)); }

runs_with() { expect_state "$1" "$2" running && has_mark "$1" "$(disk_of "$1" "$2")" "$3"; } # HOST VM BYTE
