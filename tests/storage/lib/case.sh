# Sourced by every case: the lab, its hosts, and how a case fails.
set -Eeuo pipefail
shopt -s inherit_errexit

lib=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
export LIFEBOAT_LAB_DIR=/var/tmp/lb-storage-$$ LC_ALL=C.UTF-8
# As the script `lab` sets it.
export LIFEBOAT_TEST_THROTTLE_TCG=${LIFEBOAT_TEST_THROTTLE_TCG-1}
# Each host has its own IMAGES. All hosts see SHARED.
export IMAGES=/var/lib/libvirt/images SHARED=$LIFEBOAT_LAB_DIR/shared-images
WORK=$LIFEBOAT_LAB_DIR/work
# The deadline of every wait, in seconds.
PATIENCE=${PATIENCE:-180}
HOSTS=()

. "$lib/vms.sh"
. "$lib/guest-io.sh"
. "$lib/lifeboat.sh"
. "$lib/expect.sh"
. "$lib/standby.sh"
. "$lib/owners.sh"
. "$lib/power.sh"
. "$lib/networks.sh"
. "$lib/holds.sh"
. "$lib/readiness.sh"
# shellcheck source=/dev/null # It would find the case of this name, which sources this file again.
. "$lib/disks.sh"

lab() { "$lib/../../lab/lab" "$@"; }

# Does what `lab exec` does, without the cost of starting that script. The script reports a host without power.
on() { # HOST COMMAND...
    local file=$LIFEBOAT_LAB_DIR/hosts/$1/pid pid words=()
    if { read -r pid <"$file" && mapfile -d '' words <"/proc/$pid/cmdline"; } 2>/dev/null &&
        [[ ${words[*]} == *"$file"* ]]; then
        nsenter --target "$pid" --net --mount --uts --pid --wdns="$PWD" -- "${@:2}"
    else
        lab exec "$1" -- "${@:2}"
    fi
}

host_path() { echo "$LIFEBOAT_LAB_DIR/hosts/$1$2"; }
address() { cat "$(host_path "$1" /ip)"; }
libvirt_uri() { echo "qemu+unix:///system?socket=$(host_path "$1" /run/libvirt/libvirt-sock)"; }
has_power() { [[ -e $LIFEBOAT_LAB_DIR/hosts/$1/pid ]]; }
sent_mib() { lab wan stats | jq '(.A.out_bytes + .B.out_bytes) / 1048576 | floor'; }

# Of commands that are separated by semicolons, virsh returns only the last one's status. This fails if any fails.
virsh_at() { # HOST ARGUMENTS...
    local errors status=0
    if [[ $# != 2 || $2 != *';'* ]]; then
        virsh -q -c "$(libvirt_uri "$1")" "${@:2}"
    else
        { errors=$(virsh -q -c "$(libvirt_uri "$1")" "$2" 2>&1 >&3) || status=$?; } 3>&1
        [[ -z $errors ]] || echo "$errors" >&2
        [[ $status == 0 && $errors != *error:* ]]
    fi
}

fail() {
    echo "FAILED at line ${BASH_LINENO[-2]} of ${0##*/}: $*" >&2
    exit 1
}

skip() {
    echo "$*"
    exit 77
}

# Runs a command in a subshell, with its output in $WORK/polled, and sets ATTEMPT to its status.
# In a condition, as after `until`, bash would ignore every failure of a function but that of its last command.
attempt() { # COMMAND...
    ATTEMPT=$(
        trap - ERR
        set +e
        (
            set -e
            trap 'fail "$BASH_COMMAND"' ERR
            "$@"
        ) >"$WORK/polled" 2>&1
        echo $?
    )
}

eventually() { # COMMAND...
    local deadline=$((SECONDS + PATIENCE))
    while :; do
        attempt "$@"
        ((ATTEMPT != 0)) || return 0
        ((SECONDS < deadline)) || fail "not within $PATIENCE s: $*: $(<"$WORK/polled")"
        sleep 0.3
    done
}

# Starts the hosts, each with a pool "default" for its images. With NFS=yes, libvirt knows that SHARED is shared.
# FS and LAYOUT choose the hosts' file systems, as `lab help` describes. VERSIONS and LANGUAGES have the words of its
# options --versions and --language.
lab_up() { # SITE=HOST,HOST...
    local host site one
    local -a options=(${FS:+--fs "$FS"} ${LAYOUT:+--layout "$LAYOUT"})
    for site; do options+=(--site "$site"); done
    for one in ${VERSIONS:-}; do options+=(--versions "$one"); done
    for one in ${LANGUAGES:-}; do options+=(--language "$one"); done
    trap lab_down EXIT
    trap 'fail "$BASH_COMMAND"' ERR
    lab up --rate 400mbit --rtt 10ms --nfs "${NFS:-no}" "${options[@]}"
    mkdir "$WORK"
    mapfile -t HOSTS < <(lab hosts | cut -d' ' -f1)
    for host in "${HOSTS[@]}"; do pool "$host" default "$IMAGES"; done
    settle
}

lab_down() {
    local logs
    logs=${LOGS:?}/$(basename "$0" .sh)
    rm -rf "$logs"
    mkdir -p "$logs"
    (cd "$LIFEBOAT_LAB_DIR/hosts" && find . -name '*.log' -exec cp --parents -t "$logs" {} +) || true
    lab down
}

pool() { # HOST NAME DIRECTORY
    virsh_at "$1" "pool-define-as $2 dir --target $3; pool-autostart $2; pool-start $2 --build"
}

limit_space() { # HOST MIB
    on "$1" mount -t tmpfs -o "size=$2m,mode=755" none "$IMAGES"
    virsh_at "$1" pool-refresh default
}

bridge() { on "$1" ip link add "$2" up type bridge; }

network() { # HOST NAME BRIDGE
    virsh_at "$1" net-define /dev/stdin <<<"<network><name>$2</name><forward mode='bridge'/><bridge name='$3'/></network>"
    virsh_at "$1" net-start "$2"
}
