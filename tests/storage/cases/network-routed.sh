#!/bin/bash
# FRR announces each guest's address from its host. A client at a third site keeps its connection through the
# evacuation and the loss of the source site. Routes follow every arrival and departure.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1 C=c1
HOSTS=(a1 b1)
route_at() {
    guest_bridge "$1" 1
    on "$1" sysctl -qw net.ipv4.conf.br0.proxy_arp=1 net.ipv4.neigh.br0.proxy_delay=0
    announce "$1"
}
has_routes() { expect_equal "routes at $1" "$(on "$1" ip route show protocol 174 | cut -d' ' -f1 | xargs)" "$2"; }

start_router
configure
for host in a1 b1; do
    route_at $host
    printf '[[mapping]]\nsite = "%s"\nrouted = ["br0"]\n' A B >>"$(config $host)"
    printf '[routes]\ncommand = ["%s"]\nprefixes = ["192.0.2.0/24"]\n' "$PROJECT/node/packaging/route-hook" >>"$(config $host)"
    install_gate $host
done
echo_vm a1 web 10
start_lifeboat
eventually is_current a1
lifeboat policy web --address 192.0.2.10/24 --address 203.0.113.5
expect_exit 1 lifeboat policy web --address 192.0.2.10@52:54:00:00:00:99
eventually has_routes a1 192.0.2.10
eventually routes_to 192.0.2.10 a1
warns_of '[]'
protect_once a1 B web

start_client c1 10
evacuate_all
expect_client_served "for a downtime of $(jq '.arrived[0].downtime_ms' "$WORK/report.json") ms"
eventually has_routes a1 ''
lab power-cut a1
expect_client_served "when the source site lost power"

echo "== a restart of the daemon"
stop_daemon b1
has_routes b1 192.0.2.10
on b1 ip route flush protocol 174
start_daemon b1
expect_client_served "without its route"

echo "== virsh, a reboot and a recovery"
virsh_at b1 destroy web
eventually has_routes b1 ''
virsh_at b1 start web
eventually has_routes b1 192.0.2.10
boot_host a1
route_at a1
lifeboat_at b1 cancel "$(jq -r .evacuation.id "$WORK/report.json")"
await_contact
await_replica b1 web
lifeboat_at b1 protect web --wait
lose a1 b1
recover_at a1 --from B
eventually routes_to 192.0.2.10 a1
eventually echoes c1 10
