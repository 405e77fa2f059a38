# shellcheck shell=bash
# Sourced by every script: the cache, the lab, and how a script fails.
set -euo pipefail
shopt -s inherit_errexit

FLEET=$(dirname "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")")
export CACHE=${LIFEBOAT_FLEET_CACHE:-/var/cache/lifeboat-fleet}
export LIFEBOAT_LAB_DIR=/var/tmp/lb-fleet-$$ LC_ALL=C.UTF-8
export WORK=$LIFEBOAT_LAB_DIR/work DEBIAN_MEMORY_MIB=384
LB=$(realpath -m "${LB:-$FLEET/../../target/release/lifeboat}")
# The deadline of every wait, in seconds.
PATIENCE=${PATIENCE:-900}
HOSTS=()

lab() { "$FLEET/../lab/lab" "$@"; }
on() { lab exec "$1" -- "${@:2}"; }
uuid_of() { lab vm uuid "$1"; }
host_path() { echo "$LIFEBOAT_LAB_DIR/hosts/$1$2"; }
address() { cat "$(host_path "$1" /ip)"; }
console() { host_path "$1" "/var/log/libvirt/console/$2.log"; }
virsh_at() { virsh -q -c "qemu+unix:///system?socket=$(host_path "$1" /run/libvirt/libvirt-sock)" "${@:2}"; }
now_ms() { date +%s%3N; }

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

require_count() { # OPTION VALUE
    [[ $2 =~ ^[1-9][0-9]*$ ]] || fail "$1 needs a positive number; got '$2'"
}

require_program() { # FILE
    [[ -f $1 && -x $1 ]] || fail "$1 is not a program; run cargo build --release, or set LB"
}

eventually() { # COMMAND...
    local deadline=$((SECONDS + PATIENCE))
    until ("$@") >"$WORK/polled" 2>&1; do
        ((SECONDS < deadline)) || fail "not within $PATIENCE s: $*: $(<"$WORK/polled")"
        sleep 0.5
    done
}

# Starts a lab that ends with this script. Its logs are then copied to $LOGS, if that is set.
lab_up() { # OPTION_OF_LAB_UP...
    trap lab_down EXIT
    trap 'exit 130' INT TERM HUP
    lab up "$@"
    mkdir "$WORK"
    # shellcheck disable=SC2034 # The other files use it.
    mapfile -t HOSTS < <(lab hosts | cut -d' ' -f1)
}

lab_down() {
    trap '' INT TERM HUP
    if [[ -n ${LOGS:-} && -d $LIFEBOAT_LAB_DIR/hosts ]]; then
        env -C "$LIFEBOAT_LAB_DIR/hosts" find . -name '*.log' -exec cp --parents -t "$LOGS" {} + || true
    fi
    lab down
}

remove_shaping() {
    local port wan=(nsenter --target "$(<"$LIFEBOAT_LAB_DIR/wan-pid")" --net --)
    "${wan[@]}" iptables-legacy -w -F FORWARD
    for port in u-A u-B w-A w-B; do "${wan[@]}" tc qdisc del dev "$port" root; done
}

# What the sites have sent each other. The interfaces count it without shaping too.
wan_bytes() {
    nsenter --target "$(<"$LIFEBOAT_LAB_DIR/wan-pid")" --net -- ip -json -statistics link show |
        jq 'map(select(.ifname | test("^u-[AB]$")).stats64.tx.bytes) | add'
}

# Counters as JSON. CPU time is that of all processes of the hosts, including those that have ended.
counters() {
    local host
    for host in "${HOSTS[@]}"; do
        cat "/proc/$(<"$(host_path "$host" /pid)")"/root/proc/[0-9]*/stat 2>/dev/null || true
    done | awk -v hz="$(getconf CLK_TCK)" -v program="$(basename "$LB" | cut -c -15)" \
        -v wan="$(wan_bytes)" '
        { ours = index($0, "(" program ")") || /\((lifeboat|exe)/; sub(/.*\) /, ""); ticks = $12 + $13 + $14 + $15 }
        { all += ticks; lifeboat += ours * ticks }
        END { printf "{\"wan\":%s,\"cpu\":%.2f,\"lifeboat\":%.2f}\n", wan, all / hz, lifeboat / hz }'
}
