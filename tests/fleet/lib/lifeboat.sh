# shellcheck shell=bash
# The daemons. Commands run at a1.

lifeboat_at() { on "$1" timeout "$PATIENCE" "$LB" "${@:2}"; }
lifeboat() { lifeboat_at a1 "$@"; }
config() { host_path "$1" /etc/lifeboat/lifeboat.toml; }

# Keeps what `lifeboat init` writes, and adds the peers and the text.
configure() { # TOML
    local host other site
    for host in "${HOSTS[@]}"; do
        site=${host:0:1}
        lifeboat_at "$host" init "$host" --site "${site^}" --address "$(address "$host"):7420" |
            sed -n '/^\[\[node\]\]/,/^$/p' >"$WORK/$host.entry"
    done
    for host in "${HOSTS[@]}"; do
        {
            printf '\n%s\n' "$1"
            for other in "${HOSTS[@]}"; do
                [[ $other == "$host" ]] || cat "$WORK/$other.entry"
            done
        } >>"$(config "$host")"
    done
}

links() { # RATE_OF_THE_LAB
    local unit=${1//[0-9]/} rate
    rate=${1%"$unit"}$(tr mg MG <<<"$unit")/s
    printf '[[link]]\nfrom = "%s"\nto = ["%s"]\nceiling = "%s"\ninitial = "%s"\n\n' A B "$rate" "$rate" B A "$rate" "$rate"
}

# Each in its own session, as under systemd. The kernel divides CPU time by session, and each QEMU has one.
start_daemons() { # NUMBER_OF_VMS
    local host
    for host in "${HOSTS[@]}"; do lab spawn "$host" lifeboat -- setsid "$LB" node; done
    await_daemons "$1"
}

await_daemons() { # NUMBER_OF_VMS
    local host
    for host in "${HOSTS[@]}"; do PATIENCE=60 eventually is_ready "$host" "$1"; done
}

is_ready() { # HOST NUMBER_OF_VMS
    tail -n 5 "$(host_path "$1" /spawn/lifeboat.log)"
    lifeboat_at "$1" status --json |
        jq -e '.carrier_up and all(.hosts[]; .state == "alive" and .hypervisor_up and .takes_arrivals)' &&
        lifeboat_at "$1" vms --json | jq -e "length == $2"
}

# A new daemon waits for a lease period before it grants bandwidth.
link_is_granted() {
    lifeboat_at b1 status --json | jq -e '[.links[] | select(.name == "A>B") | .issuers[].tokens] | add == 1000'
}
