# The daemons, and the commands an operator runs.

# The direction of evacuations. Commands run at the first host of FROM.
FROM=A TO=B

lifeboat_at() { on "$1" timeout "$PATIENCE" "$LB" "${@:2}"; }
lifeboat() { lifeboat_at "${FROM,}1" "$@"; }
config() { host_path "$1" /etc/lifeboat/lifeboat.toml; }
# An editor syncs what it saves, and sed does not.
sync_config() { sync "$(config "$1")" "$(host_path "$1" /etc/lifeboat)"; }
# In its own session, as under systemd. The kernel divides CPU time by session, and each QEMU has one.
start_daemon() { # HOST [VARIABLE=VALUE...]
    lab spawn "$1" lifeboat -- setsid env "LIFEBOAT_TEST_HOLDS=$(holds_of "$1")" ${PROGRAMS:+"PATH=$PROGRAMS:$PATH"} ${UNDER_SYSTEMD:+NOTIFY_SOCKET=/run/notify} ${TRIPWIRE_LIBRARY:+"LD_PRELOAD=$TRIPWIRE_LIBRARY" "TRIPWIRE=$SHARED/$1.wire"} "${@:2}" "$LB" node
}

# Enforces the allow-list, unless CONFINE is no. It gains the lab's own files, PATHS and EMULATORS, and the keys in ALLOW.
confine() { # HOST
    [[ ${CONFINE:-yes} == yes ]] || return 0
    sed -i '/^\[confine\]/d; /^enforce = /d' "$(config "$1")"
    printf '\n[confine]\nenforce = true\npaths = ["%s", "%s", %s]\nemulators = ["%s/emulator", %s]\n%s\n' \
        "$GUEST" "$SHARED" "${PATHS:-}" "$GUEST" "${EMULATORS:-}" "${ALLOW:-}" >>"$(config "$1")"
    sync_config "$1"
}

reloads() { lifeboat_at "$1" events | awk '/reloaded/ { n++ } END { print n + 0 }'; }
has_reloaded() { (($(reloads "$1") > $2)); }

edit_config() { # HOST SED_SCRIPT
    local before
    before=$(reloads "$1")
    sed -i "$2" "$(config "$1")"
    sync_config "$1"
    lab kill "$1" lifeboat HUP
    eventually has_reloaded "$1" "$before"
}

# Keeps what `lifeboat init` writes, and adds the peers and the links.
configure() { # [MBIT_PER_SECOND]
    local host other site rate=${1:-400}Mbit/s
    for host in "${HOSTS[@]}"; do
        site=${host:0:1}
        lifeboat_at "$host" init "$host" --site "${site^}" --address "$(address "$host"):7420" |
            sed -n '/^\[\[node\]\]/,/^$/p' >"$WORK/$host.entry"
        confine "$host"
    done
    for host in "${HOSTS[@]}"; do
        {
            printf '\n[[link]]\nfrom = "%s"\nto = ["%s"]\nceiling = "%s"\ninitial = "%s"\n\n' \
                A B "$rate" "$rate" B A "$rate" "$rate"
            for other in "${HOSTS[@]}"; do
                [[ $other == "$host" ]] || cat "$WORK/$other.entry"
            done
        } >>"$(config "$host")"
        sync_config "$host"
    done
}

start_lifeboat() {
    local host
    [[ -e $(config a1) ]] || configure 400
    for host in "${HOSTS[@]}"; do start_daemon "$host"; done
    for host in "${HOSTS[@]}"; do eventually is_ready "$host"; done
}

is_ready() { # HOST
    lifeboat_at "$1" status --json |
        jq -e '.carrier_up and all(.hosts[]; .state == "alive" and .hypervisor_up and .takes_arrivals)'
}

# Whether the daemon that plans lists a host's VMs in the states that libvirt reports there.
is_current() { # HOST
    local actual listed
    actual=$(virsh_at "$1" list --all | awk 'NF { print $2, $3 ($4 ? "_" $4 : "") }' | sort) &&
        listed=$(lifeboat vms --json | jq -r --arg host "$1" '.[] | select(.host == $host) | "\(.name) \(.run_state)"' | sort) &&
        diff <(echo "$actual") <(echo "$listed")
}

# Leaves the plan in $WORK/plan.json.
plan() {
    local host
    for host in "${HOSTS[@]}"; do eventually is_current "$host"; done
    eventually plan_is_complete
    jq -c '.vms[] | {name, to, late, reasons}' "$WORK/plan.json"
}

plan_is_complete() {
    lifeboat plan --from "$FROM" --to "$TO" --deadline 5m --json >"$WORK/plan.json" &&
        jq -e '.not_told_yet == [] and .vms != []' "$WORK/plan.json"
}

# Follows an evacuation to its end. Leaves the report in $WORK/report.json.
evacuate() { # EXPECTED_EXIT_CODE
    expect_exit "$1" lifeboat evacuate --from "$FROM" --to "$TO" --deadline 5m --yes
    lifeboat report --json >"$WORK/report.json" || (($1 != 0))
}

# Plans, and evacuates every VM.
evacuate_all() {
    plan
    expect_json plan 'all(.vms[]; .to != null)'
    evacuate 0
}

start_evacuation() { lifeboat evacuate --from "$FROM" --to "$TO" --yes --detach; }

# Reopens the evacuated site and makes it the destination.
turn_around() {
    local host emptied=$FROM
    lifeboat cancel "$(jq -r .evacuation.id "$WORK/report.json")"
    FROM=$TO TO=$emptied
    for host in "${HOSTS[@]}"; do eventually is_ready "$host"; done
}

get() { # HOST PORT/PATH
    on "$1" python3 -c 'import sys, urllib.request as r
print(r.build_opener(r.ProxyHandler({})).open("http://127.0.0.1:" + sys.argv[1]).read().decode())' "$2"
}

metric() { get "$1" 7422/metrics | grep -E "^lifeboat_$2(\{[^}]*\})? $3(\.0)?$"; } # HOST NAME VALUE
