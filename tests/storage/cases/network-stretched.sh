#!/bin/bash
# A segment is stretched with VXLAN inside WireGuard, and VRRP moves its gateway. A client at a third site keeps its
# connection through the evacuation and the loss of the source site. Before that, doctor finds what is wrong.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1 C=c1
HOSTS=(a1 b1)
guest_bridge a1 2
guest_bridge b1 3
echo_vm a1 web 10
start_lifeboat
plan
expect_output "br0 on a1 and br0 at the destination are separate" lifeboat plan --from A --to B
expect_planned web b1
warns_of '["network-separate"]'

tunnel() { # HOST NUMBER PEER PEER_NUMBER
    lab spawn "$1" wireguard -- "$(command -v wireguard-go || command -v wireguard)" -f wg0
    eventually on "$1" wg show wg0
    on "$1" wg set wg0 listen-port 51820 private-key "$WORK/$1.key" \
        peer "$(wg pubkey <"$WORK/$3.key")" endpoint "$(address "$3"):51820" allowed-ips "10.99.0.$4"
    on "$1" sh -c "ip address add 10.99.0.$2/24 dev wg0 && ip link set wg0 up"
    on "$1" "$PROJECT/node/packaging/stretch-bridge" br0 74 "10.99.0.$2" 10.99.0.9
    on "$1" "$PROJECT/node/packaging/stretch-bridge" br0 74 "10.99.0.$2" "10.99.0.$4"
}
for host in a1 b1; do (umask 077 && wg genkey >"$WORK/$host.key"); done
tunnel a1 1 b1 2
tunnel b1 2 a1 1
for host in a1 b1; do on $host ip link set vxlan74 mtu 1370; done
eventually warns_of '["network-mtu"]'
for host in a1 b1; do on $host sh -c 'ip link set wg0 mtu 1550 && ip link set vxlan74 mtu 1500'; done
eventually warns_of '[]'

gateway() { # HOST PRIORITY
    sed "s/priority 200/priority $2/" "$PROJECT/docs/networks/keepalived.conf" >"$WORK/$1.vrrp"
    lab spawn "$1" keepalived -- keepalived --dont-fork --log-console --vrrp --use-file "$WORK/$1.vrrp"
    announce "$1"
}
start_router
gateway a1 200
eventually routes_to 192.0.2.0/24 a1
gateway b1 100
start_client c1 10
evacuate_all
expect_client_served "for a downtime of $(jq '.arrived[0].downtime_ms' "$WORK/report.json") ms"
eventually expect_output 192.0.2.1/ on a1 ip address show br0
lab power-cut a1
expect_client_served "when the source site lost power"
expect_live b1 web
