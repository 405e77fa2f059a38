# Hosts: namespaces, a cable to the site's bridge, and a libvirtd of their own.

host_names() {
    local directory
    for directory in "$lab"/hosts/*/; do
        [[ -d $directory ]] && basename "$directory"
    done
}

# Runs a function for every host at once; fails if one fails.
on_each_host() { # FUNCTION [HOST...]
    local host pid status=0
    local -a running=() hosts=("${@:2}")
    (($# > 1)) || mapfile -t hosts < <(host_names)
    for host in "${hosts[@]}"; do
        "$1" "$host" &
        running+=($!)
    done
    for pid in "${running[@]}"; do wait "$pid" || status=$?; done
    return "$status"
}

host_lives() {
    namespace_lives "$lab/hosts/$1/pid"
}

host_table() {
    local host state
    for host in $(host_names); do
        state=dead
        if host_lives "$host"; then state=up; fi
        echo "$host $(<"$lab/hosts/$host/site") $(<"$lab/hosts/$host/ip") $state"
    done
}

host_first_start() {
    capabilities_restore "$1"
    host_start "$1"
    volumes_settle "$1"
    touch "$lab/hosts/$1/setting-up"
}

# What a test does to a new host before it spawns its first program is the host's installation, and is durable.
host_end_set_up() {
    require_host "$1"
    if rm "$lab/hosts/$1/setting-up" 2>/dev/null; then volumes_settle "$1"; fi
}

# A new host is rebooted so that libvirt loads its hooks. Those and its pools are then durable, and no other data is.
host_keep_installation() {
    local host=$lab/hosts/$1
    [[ -e $host/setting-up ]] || return 0
    find "$host"/etc/libvirt/{hooks,storage} ! -type l -exec sync {} + 2>/dev/null || true
    [[ ! -d $host/var/lib/libvirt/images ]] || sync "$host/var/lib/libvirt"{/images,}
}

host_settle() {
    local host
    for host; do
        require_host "$host"
        rm -f "$lab/hosts/$host/setting-up"
    done
    on_each_host volumes_settle "$@"
}

host_start() {
    require_host "${1:-}"
    local name=$1 host=$lab/hosts/$1
    ! host_lives "$name" || fail "host $name is up already"
    # A test may have killed the host's PID 1 itself.
    host_finish_power_cut "$name"
    rm -rf --one-file-system "$host/run"
    mkdir -p "$host"/{cgroup,run,etc/libvirt,etc/lifeboat,var/lib/lifeboat} \
        "$host"/var/{lib,cache}/libvirt "$host/var/log/libvirt/console"
    host_configure_libvirt "$name"
    # What a test has changed while the host was off is on its disks.
    volumes_settle "$name"
    touch "$host/booted"
    namespace_start "$host/pid" "$host/init.log" --net --mount --uts -- \
        "$here/lib/host-init" "$name" "$host" "$lab"
    wan_plug "$name"
    host_libvirtd "$name" start
}

host_configure_libvirt() {
    local name=$1 etc=$lab/hosts/$1/etc/libvirt ip keepalive
    ip=$(<"$lab/hosts/$name/ip")
    keepalive=$(<"$lab/keepalive")
    cat >"$etc/libvirtd.conf" <<CONF
listen_tls = 0
listen_tcp = 1
listen_addr = "0.0.0.0"
auth_tcp = "none"
auth_unix_rw = "none"
host_uuid = "$(uuid_of "host $name")"
keepalive_interval = ${keepalive%x*}
keepalive_count = ${keepalive#*x}
CONF
    cat >"$etc/qemu.conf" <<CONF
security_driver = "none"
user = "libvirt-qemu"
group = "kvm"
remember_owner = 0
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
migration_host = "$ip"
migration_address = "0.0.0.0"
keepalive_interval = ${keepalive%x*}
keepalive_count = ${keepalive#*x}
CONF
    [[ ! -e $lab/nfs ]] || echo "shared_filesystems = [ \"$lab/shared-images\" ]" >>"$etc/qemu.conf"
}

# Enters the namespaces of a host that lives: host_enter HOST CMD...
host_enter() {
    local name=$1
    shift
    require_host "$name"
    host_lives "$name" || fail "host $name has no power; see: lab power-on"
    nsenter --target "$(<"$lab/hosts/$name/pid")" --net --mount --uts --pid --wdns="$PWD" -- "$@"
}

host_exec() {
    local name=${1:-}
    [[ ${2:-} == -- && $# -ge 3 ]] || fail "usage: lab exec HOST -- CMD..."
    host_enter "$name" "${@:3}"
}

host_spawn() {
    local name=${1:-} task=${2:-}
    [[ ${3:-} == -- && $# -ge 4 && $task =~ ^[A-Za-z0-9._-]+$ ]] || fail "usage: lab spawn HOST NAME -- CMD..."
    require_host "$name"
    local base=$lab/hosts/$name/spawn/$task
    rm -f "$base.exit" "$base.pid"
    # The command's parent stays to note how it ended; the pid is the command's, inside the host.
    # shellcheck disable=SC2016
    host_enter "$name" bash -c '
        base=$1
        shift
        exec </dev/null >>"$base.log" 2>&1
        (
            "$@" &
            echo $! >"$base.pid.new"
            mv "$base.pid.new" "$base.pid"
            code=0
            wait $! || code=$?
            echo "$code" >"$base.exit"
        ) &
        disown
    ' spawn "$base" "${@:4}"
    wait_until 5 "start of $task on $name" test -s "$base.pid"
}

host_kill() {
    local name=${1:-} task=${2:-} signal=${3:-TERM}
    require_host "$name"
    local pid_file=$lab/hosts/$name/spawn/$task.pid
    [[ -s $pid_file ]] || fail "nothing named $task was spawned on $name"
    host_enter "$name" kill -s "$signal" "$(<"$pid_file")"
    [[ $signal != KILL ]] || wait_until 60 "the end of $task on $name" test -e "${pid_file%.pid}.exit"
}

host_power_cut() {
    require_host "${1:-}"
    local host
    local -a pids=()
    for host; do
        require_host "$host"
        host_keep_installation "$host"
        if host_lives "$host"; then pids+=("$(<"$lab/hosts/$host/pid")"); fi
    done
    # One signal for all, so that no host sees another's end. A host that has just ended is no error.
    ((${#pids[@]} == 0)) || kill -KILL "${pids[@]}" 2>/dev/null || true
    on_each_host host_finish_power_cut "$@"
}

host_finish_power_cut() (
    local host=$lab/hosts/$1
    exec 8>"$host/power.lock"
    flock 8
    end_namespace "$host/pid"
    [[ -e $host/booted ]] || return 0
    volumes_lose_unsynced "$1"
    rm -f "$host/booted" "$host/setting-up"
)

host_libvirtd_answers() {
    host_enter "$1" virsh -q -c qemu:///system list
}

host_libvirtd() {
    local name=${1:-}
    local -a environment=()
    require_host "$name"
    case ${2:-} in
        start)
            [[ ! -e $lab/hosts/$name/environment ]] || mapfile -t environment <"$lab/hosts/$name/environment"
            host_spawn "$name" libvirtd -- env "${environment[@]}" "LD_PRELOAD=$lab/tripwire.so" TRIPWIRE_ALONE=1 \
                "TRIPWIRE=$lab/shared-images/$name-libvirtd.wire" libvirtd --listen
            wait_until 30 "libvirtd on $name" host_libvirtd_answers "$name"
            ;;
        stop) host_kill "$name" libvirtd TERM ;;
        kill) host_kill "$name" libvirtd KILL ;;
        *) fail "usage: lab libvirtd HOST start|stop|kill" ;;
    esac
}

host_link() {
    require_host "${1:-}"
    [[ ${2:-} == up || ${2:-} == down ]] || fail "usage: lab link HOST down|up"
    wan_enter ip link set "h-$1" "$2"
}

host_list_vms() {
    local host
    for host in $(host_names); do
        echo "== $host"
        if host_lives "$host"; then
            host_enter "$host" virsh -q -c qemu:///system list --all || true
        else
            echo "no power"
        fi
    done
}
