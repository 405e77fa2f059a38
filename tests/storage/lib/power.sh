# A UPS, and guests that show which of their commits have survived.

SERVICE=$GUEST/service

ups() { # STATUS [SECONDS_UNTIL_LOW [LOAD_PERCENT]]
    printf 'ups.status: %s\nbattery.runtime: %s\nbattery.runtime.low: 60\n' "$1" $((${2:-900} + 60)) >"$WORK/nut/new"
    [[ -z ${3:-} ]] || echo "ups.load: $3" >>"$WORK/nut/new"
    mv "$WORK/nut/new" "$WORK/nut/rack.seq"
}

# Debian's NUT on UPS_HOST (default: a1), on mains. With UPS_SAYS, it reports only that; it never forgets a variable.
start_ups() {
    mkdir "$WORK/nut"
    printf 'pollinterval = 1\n[rack]\ndriver = dummy-ups\nport = rack.seq\n' >"$WORK/nut/ups.conf"
    echo "LISTEN $(address "${UPS_HOST:-a1}") 3493" >"$WORK/nut/upsd.conf"
    : >"$WORK/nut/upsd.users"
    if [[ -n ${UPS_SAYS:-} ]]; then echo "$UPS_SAYS" >"$WORK/nut/rack.seq"; else ups OL; fi
    start_nut dummy-ups -a rack
    eventually test -S "$WORK/nut/dummy-ups-rack"
    start_nut upsd
}

start_nut() { lab spawn "${UPS_HOST:-a1}" "$1" -- env NUT_{CONF,STATE,ALTPID}PATH="$WORK/nut" "/lib/nut/$1" -F -u root "${@:2}"; }

# Has the running daemons of site A read that UPS.
use_ups() { # EVACUATE_AFTER [FURTHER_KEYS]
    local host
    for host in "${HOSTS[@]}"; do
        [[ $host == a* ]] || continue
        printf '\n[power]\nups = "rack@%s"\nevacuate_after = "%s"\nevacuate_to = ["B"]\n%s\n' "$(address "${UPS_HOST:-a1}")" "$1" "${2:-}" >>"$(config "$host")"
        sync_config "$host"
        lab kill "$host" lifeboat HUP
        eventually says b1 status ".power.$host.battery_ms > 0"
    done
}

# Runs the battery down until a command succeeds. Fails if it is low first. LOW_AT is that time, as a value of SECONDS.
discharge_until() { # COMMAND...
    while :; do
        attempt "$@"
        ((ATTEMPT != 0)) || return 0
        ((SECONDS < ${LOW_AT:?})) || fail "the battery is low before: $*: $(<"$WORK/polled")"
        ups OB $((LOW_AT - SECONDS))
        sleep 1
    done
}

has_left() { ((LOW_AT - SECONDS <= $1)); } # SECONDS

# Defines and starts one of the guests in lab/service.
service_vm() { # HOST NAME GUEST MIB DISK KERNEL_ARGUMENTS [DEVICE_XML]
    "${lib:?}/../../lab/service/install" "$3" "$SERVICE"
    virsh_at "$1" define /dev/stdin <<XML
<domain type='qemu'><name>$2</name><memory unit='MiB'>$4</memory><features><acpi/><apic/></features>
<os><type arch='x86_64' machine='pc'>hvm</type><kernel>$SERVICE/vmlinuz</kernel><initrd>$SERVICE/$3.initrd</initrd>
<cmdline>console=ttyS0 quiet cryptomgr.notests $6</cmdline></os>
<devices><controller type='usb' model='none'/><memballoon model='none'/>
<serial type='file'><source path='/var/log/libvirt/console/$2.log' append='on'/></serial>
<disk type='file' device='disk'><driver type='${5##*.}' cache='none'/><source file='$5'/><target dev='vda' bus='virtio'/></disk>
${7:-}</devices></domain>
XML
    virsh_at "$1" start "$2"
}

# DIRECTORY is where its disk goes.
counter_vm() { # HOST NAME MIB_FILLED [KERNEL_ARGUMENTS [DEVICE_XML]]
    local disk=${DIRECTORY:-$IMAGES}/$2.qcow2
    on "$1" qemu-img create -q -f qcow2 "$disk" 64M
    service_vm "$1" "$2" counter $(($3 + 96)) "$disk" "FILL=$3 ${4:-}" "${5:-}"
    eventually commits "$1" "$2"
}

console() { tr -d '\r' <"$(host_path "$1" "/var/log/libvirt/console/$2.log")"; } # HOST VM
last_said() { console "$1" "$2" | awk -v word="$3" '$1 == word && $2 > n { n = $2 } END { print n + 0 }'; } # HOST VM COMMIT|BOOT

commits() { # HOST VM
    local before
    before=$(last_said "$1" "$2" COMMIT)
    sleep 0.5
    (($(last_said "$1" "$2" COMMIT) > before))
}

all_run_at() { # HOST VM...
    local vm
    for vm in "${@:2}"; do expect_state "$1" "$vm" running; done
}

expect_live() { # HOST VM
    eventually commits "$1" "$2"
    expect_equal "the counter of $2 at a boot on $1" "$(last_said "$1" "$2" BOOT)" 0
}

expect_booted() { # FROM TO VM [MOST_COMMITS_LOST]
    local lost
    eventually commits "$2" "$3"
    lost=$(($(last_said "$1" "$3" COMMIT) - $(last_said "$2" "$3" BOOT)))
    echo "$3 has lost $lost commits"
    expect_below "lost commits of $3" "$lost" $((${4:-0} + 1))
}

# Slows the link down, and has Lifeboat measure it.
thin_link() { # RATE
    lab wan set --rate "$1"
    await_contact
    measure_link
}

# `doctor` may fail for other findings.
measure_link() {
    lifeboat doctor --measure --json >"$WORK/doctor.json" || true
    jq -se '.[0].links[0].measurement.bytes_per_sec > 0' "$WORK/doctor.json" || fail "$(<"$WORK/doctor.json")"
}

# Gives a host the network of the PostgreSQL guest.
database_network() { # HOST
    bridge "$1" br0
    on "$1" ip address add 192.168.77.1/24 dev br0
}

DATABASE='postgresql://nobody@192.168.77.2/postgres?connect_timeout=5'
sql() { on "$1" psql -XqAt -v ON_ERROR_STOP=1 "$DATABASE" "${@:2}"; } # HOST [arguments of psql]

# A PostgreSQL guest with the disk $IMAGES/NAME.qcow2. Its host must have the database network.
postgres_vm() { # HOST NAME [DEVICE_XML]
    "${lib:?}/../../lab/service/install" postgres "$SERVICE"
    cp --sparse=always "$SERVICE/postgres.raw" "$WORK/postgres.raw"
    resize2fs -f "$WORK/postgres.raw" 1G >&2
    on "$1" qemu-img convert -O qcow2 "$WORK/postgres.raw" "$IMAGES/$2.qcow2"
    service_vm "$1" "$2" postgres 512 "$IMAGES/$2.qcow2" '' "<interface type='bridge'><source bridge='br0'/><model type='virtio'/></interface>${3:-}"
    eventually sql "$1" -c 'select 1'
}
