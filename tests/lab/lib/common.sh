# Messages, checks, waiting, units, and the life of a namespace.

fail() {
    echo "lab: $*" >&2
    exit 1
}

# The value of the option that stands first.
argument() {
    (($# >= 2)) || fail "$1 needs a value"
    echo "$2"
}

require_root() {
    ((EUID == 0)) || fail "the lab makes namespaces: run it as root"
}

# What the lab calls and this machine lacks, one a line.
missing_programs() {
    local program
    for program in libvirtd virsh qemu-system-x86_64 qemu-img ip tc iptables-legacy nsenter unshare \
        mkfs.xfs xfs_io mkfs.ext4 losetup fsfreeze; do
        command -v "$program" >/dev/null || echo "$program"
    done
    id libvirt-qemu >/dev/null 2>&1 || echo "the user libvirt-qemu, as whom QEMU runs"
}

require_installed() {
    [[ -e $cache/vmlinuz && -e $cache/initrd && -x $cache/wan-delay ]] || fail "run $here/install first"
    local missing
    missing=$(missing_programs)
    [[ -z $missing ]] || fail "run $here/install first; missing: ${missing//$'\n'/, }"
}

require_host() {
    [[ -n ${1:-} ]] || fail "a host must be named"
    [[ -d $lab/hosts/$1 ]] || fail "there is no host $1; there are: $(host_names | tr '\n' ' ')"
}

# wait_until SECONDS WHAT CMD...: polls until the command succeeds.
wait_until() {
    local deadline=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        ((SECONDS <= deadline)) || fail "waited in vain: $what"
        sleep 0.05
    done
}

parse_rate() {
    local rate=${1,,} scale
    [[ $rate =~ ^([0-9]+)([kmg])bit$ ]] || fail "a rate is e.g. 500kbit, 200mbit or 1gbit; got $1"
    case ${BASH_REMATCH[2]} in
        k) scale=1000 ;;
        m) scale=1000000 ;;
        g) scale=1000000000 ;;
    esac
    echo $((BASH_REMATCH[1] * scale))
}

parse_rtt() {
    [[ $1 =~ ^([0-9]+)ms$ ]] || fail "a round trip time is e.g. 20ms; got $1"
    echo "${BASH_REMATCH[1]}"
}

parse_loss() {
    [[ $1 =~ ^([0-9]+)ppm$ ]] || fail "loss is in packets per million, e.g. 500ppm; got $1"
    echo "${BASH_REMATCH[1]}"
}

uuid_of() {
    local digest
    digest=$(printf 'lifeboat-lab %s' "$1" | md5sum)
    echo "${digest:0:8}-${digest:8:4}-4${digest:13:3}-a${digest:17:3}-${digest:20:12}"
}

# Whether the process in the pid file is still one of this lab: process ids are used again.
namespace_lives() {
    local pid
    local -a words=()
    { read -r pid <"$1" && mapfile -d '' words <"/proc/$pid/cmdline"; } 2>/dev/null && [[ ${words[*]} == *"$1"* ]]
}

# Starts an init in new namespaces: namespace_start PID_FILE LOG UNSHARE_FLAG... -- INIT ARG...
# The init writes its own process id, as the machine sees it, into PID_FILE, its first argument.
namespace_start() {
    local pid_file=$1 log=$2
    local -a flags=()
    shift 2
    while [[ $1 != -- ]]; do
        flags+=("$1")
        shift
    done
    shift
    rm -f "$pid_file"
    setsid unshare "${flags[@]}" --pid --fork --kill-child bash "$1" "$pid_file" "${@:2}" \
        </dev/null >>"$log" 2>&1 &
    wait_until 10 "start of ${log##*/}" test -s "$pid_file"
}

# Kills an init, and with it everything in its process namespace, and waits for its end.
end_namespace() {
    local pid
    [[ -s $1 ]] || { rm -f "$1" && return; }
    pid=$(<"$1")
    if namespace_lives "$1"; then kill -KILL "$pid" 2>/dev/null || true; fi
    wait_until 60 "end of process $pid" has_ended "$1" "$pid"
    rm -f "$1"
}

# A killed init loses its command line at once, but becomes a zombie only after all of its namespace has ended.
has_ended() { # PID_FILE PID
    local stat
    local -a words=()
    ! namespace_lives "$1" || return 1
    { read -r stat <"/proc/$2/stat" && mapfile -d '' words <"/proc/$2/cmdline"; } || return 0
    [[ ${stat##*) } == Z* || ${#words[@]} != 0 || $stat != *'(bash)'* && $stat != *'(lab)'* ]]
}
