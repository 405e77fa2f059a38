# Guests that serve on 192.0.2.0/24, their clients, and the routers between them.

PROJECT=$(readlink -f "${lib:?}/../../..")

guest_bridge() { # HOST NUMBER: the last byte of the bridge's addresses
    on "$1" sh -c "ip link add br0 address 02:00:00:00:00:0$2 up type bridge && ip address add 192.0.2.$2/24 dev br0"
    on "$1" sysctl -qw net.ipv4.ip_forward=1
}

echo_vm() { # HOST NAME NUMBER [KERNEL_ARGUMENTS]
    counter_vm "$1" "$2" 16 "ADDR=192.0.2.$3 ${4:-}" "<interface type='bridge'><source bridge='br0'/><model type='virtio'/></interface>"
}

echoes() { # HOST NUMBER [TEXT]
    expect_output "${3:-hello}" on "$1" timeout 5 bash -c "exec 3<>/dev/tcp/192.0.2.$2/7; echo '${3:-hello}' >&3; head -n 1 <&3"
}

# Two VMs at a1. web serves only if db does when it boots.
application() {
    echo_vm a1 db 10
    eventually echoes a1 10
    echo_vm a1 web 11 NEEDS=192.0.2.10
    eventually is_current a1
    lifeboat policy db --address 192.0.2.10/24 --ready tcp:7
    lifeboat policy web --address 192.0.2.11/24 --ready tcp:7 --after db --priority 90
}

start_client() { # HOST NUMBER
    eventually echoes "$1" "$2"
    lab spawn "$1" client -- "$PROJECT/tests/lab/service/client" "192.0.2.$2" "$WORK/stop"
    client_log=$(host_path "$1" /spawn/client.log) exchanges=0
    expect_client_served "at first"
}

has_exchanges() { (($(grep -cx '[0-9]*' "$client_log") >= $1)); }

# The client's one connection still works. Prints its longest wait since the last call.
expect_client_served() { # WHEN
    eventually has_exchanges $(($(wc -l <"$client_log") + 10))
    echo "the client's longest wait $1: $(tail -n +$((exchanges + 1)) "$client_log" | sort -n | tail -n 1) ms"
    exchanges=$(wc -l <"$client_log")
}

on_router() { nsenter --target "$(<"$LIFEBOAT_LAB_DIR/wan-pid")" --net --pid -- "$@"; }

start_frr() { # CONFIGURATION COMMAND_THAT_ENTERS...
    "${@:2}" unshare --mount bash -e <<SCRIPT
mount -t tmpfs none /run
install -d -o frr -g frr /run/frr
for daemon in /usr/lib/frr/{mgmtd,zebra,bgpd,bfdd}; do [[ ! -e \$daemon ]] || \$daemon -d -P 0 -F datacenter </dev/null; done
vtysh -f $1
SCRIPT
}

start_router() {
    printf '%s\n' 'router bgp 65000' 'neighbor HOSTS '{peer-group,'remote-as external',bfd} \
        'bgp listen range 10.77.0.0/16 peer-group HOSTS' >"$WORK/router.conf"
    start_frr "$WORK/router.conf" on_router
}

# Runs FRR with the manual's configuration.
announce() { # HOST [PREFIX_OF_THE_GUESTS]
    local site
    site=$(address "$1" | cut -d. -f3)
    sed "s/65001/6500$site/; s/198.51.100/10.77.$site/; s|192.0.2.0/24|${2:-&}|; /^router bgp/a bgp router-id $(address "$1")" \
        "$PROJECT/docs/networks/frr.conf" >"$WORK/$1.frr"
    start_frr "$WORK/$1.frr" on "$1"
}

routes_to() { expect_output "via $(address "$2") " on_router ip route show "$1"; } # PREFIX HOST
warns_of() { says a1 doctor "[tostring | scan(\"network-(?:separate|unverified|mtu)\")] | unique == $1"; } # JSON_LIST_OF_CODES
