# ./test --bench: virsh moves a quiet KVM guest with TLS before any daemon runs, and then Lifeboat moves it.
# With LIFEBOAT_LOG set as tests/fleet/timeline needs it, the first evacuation is drawn, in the time of the hosts' clocks.
# shellcheck shell=bash disable=SC2154

# shellcheck source=/dev/null
. "$here/../fleet/lib/tls.sh"

let_virsh_migrate() {
    local host
    make_certificates "$work/pki" <<<$'dns_name = h1\ndns_name = h2'
    for host in h1 h2; do
        tar -cC "$work/pki" . | on "$host" 'mkdir -p /etc/pki/qemu && tar -xmC /etc/pki/qemu && chown -R libvirt-qemu /etc/pki/qemu'
        on "$host" 'install -m 600 /dev/stdin .ssh/id_ed25519' <"$work/key"
    done
}

# The CPU microseconds of a host, its guests and each of its services.
cpu_used() { on "$1" 'cd /sys/fs/cgroup && grep usage_usec {.,machine.slice,user.slice,system.slice/*.service}/cpu.stat'; }

print_cpu_since() { # HOST FILE
    cpu_used "$1" | awk 'NR == FNR { before[$1] = $2; next }
        { used = ($2 - before[$1]) / 1e6; depth = split($1, path, "/"); name = path[depth - 1] }
        used >= 1 { printf "  %s: %.0f s\n", name == "." ? "CPU at the source" : name, used }' "$2" -
}

measure() { # LABEL SOURCE COMMAND
    local count='cat /sys/class/net/e*/statistics/tx_bytes' before began
    before=$(on "$2" "$count" | jq -s add)
    cpu_used "$2" >"$work/cpu"
    began=$SECONDS
    on "$2" "$3" >"$work/output" 2>&1 || fail "$1: $(<"$work/output")"
    echo "$1: $((SECONDS - began)) s, $((($(on "$2" "$count" | jq -s add) - before) >> 20)) MiB"
    print_cpu_since "$2" "$work/cpu"
}

by_virsh() { # LABEL SOURCE
    on "${peer[$2]}" "qemu-img create -q -f qcow2 $images/quiet.qcow2 64M"
    measure "$1" "$2" "virsh migrate quiet 'qemu+ssh://${peer[$2]}/system?no_verify=1' --live --tls --persistent --undefinesource --copy-storage-all"
    on "$2" "rm $images/quiet.qcow2"
}

trace_daemon() {
    on h1 'install -D -m 644 /dev/stdin /etc/systemd/system/lifeboat.service.d/trace.conf && systemctl daemon-reload' <<UNIT
[Service]
Environment=LIFEBOAT_LOG=$LIFEBOAT_LOG
StandardError=append:/var/log/lifeboat.log
UNIT
}

compare_with_virsh() {
    local round file
    let_virsh_migrate
    boot_linux h1 quiet 'lifeboat.fill_kib=16384 lifeboat.dirty_kib_s=128'
    for file in vmlinuz initrd; do on h1 "cat $images/$file" | on h2 "cat >$images/$file"; done
    for ((round = 0; round < ${ROUNDS:-3}; round++)); do
        by_virsh 'virsh --tls' h1
        by_virsh 'virsh --tls' h2
    done
    [[ -z ${LIFEBOAT_LOG:-} ]] || trace_daemon
    on_both start_daemon
    for ((round = 0; round < ${ROUNDS:-3}; round++)); do
        if ((round)); then
            reopen >/dev/null
            wait_until 120 "the protection ends" on h2 'lifeboat unprotect quiet --yes' >/dev/null
            by_virsh return h2 >/dev/null
        fi
        wait_until 300 "the guest is protected" on h1 'lifeboat protect quiet --to b --every 1h --wait' >/dev/null
        measure lifeboat h1 'lifeboat evacuate --from a --to b --yes'
        on h1 'lifeboat report --json' | jq -e '[.arrived[].attempts] == [1]' >/dev/null || fail "the guest took several attempts"
    done
    [[ -z ${LIFEBOAT_LOG:-} ]] || "$here/../fleet/timeline" <(on h1 'cat /var/log/lifeboat.log')
}
