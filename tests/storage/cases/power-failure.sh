#!/bin/bash
# Four hosts are set up with one command each. The UPS goes on battery, the site evacuates by itself, and a restore
# returns just those VMs. Then a host is drained within its site.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1,b2
image a1 "$IMAGES/web.qcow2" 16M
boot_guest a1 web 1 --disk "$IMAGES/web.qcow2"
boot a2 db
boot a2 ups-monitor
boot b1 resident

lifeboat_at a1 init a1 --site A --address "$(address a1):7420"
confine a1
start_daemon a1
eventually is_ready a1
token=$(lifeboat_at a1 invite --uses 3)
for host in a2 b1 b2; do
    site=${host:0:1}
    lifeboat_at "$host" join "$token" --site "${site^}" --name "$host"
    confine "$host"
    start_daemon "$host"
done
knows_all() { lifeboat_at "$1" status --json | jq -e '(.hosts | length) == 4 and .problems == []'; }
for host in "${HOSTS[@]}"; do eventually knows_all "$host"; done
eventually lists a1 ups-monitor a2
lifeboat_at a1 policy ups-monitor --migrate never

start_ups
use_ups 3s
for host in "${HOSTS[@]}"; do
    printf '[monitoring]\nlisten = "127.0.0.1:7422"\n' >>"$(config "$host")"
    lab kill "$host" lifeboat HUP
done
lab spawn b1 web -- "$LB" web
page_says() { get b1 7421/state.json | jq -e "$1"; }
for host in a1 a2; do eventually metric "$host" ups_up 1; done
expect_equal "evacuations on mains" "$(lifeboat status --json | jq '.evacuations | length')" 0

ups OB
eventually metric a2 ups_on_battery 1
eventually metric b2 evacuation_arrived_vms 2
eventually page_says '.outlooks[0] | .level == "good" and .headline == "2 of 2 VMs arrived"'
lifeboat report --follow
expect_equal "evacuations" "$(lifeboat status --json | jq '.evacuations | length')" 1
expect_nothing vms_at a1
expect_equal "VMs left at a2" "$(vms_at a2)" ups-monitor

ups OL
eventually metric a2 ups_on_battery 0
lifeboat_at b2 restore --yes
eventually expect_only_at a1 web running
eventually expect_only_at a2 db running
expect_only_at b1 resident running

lifeboat evacuate --from a1 --to A --yes
eventually expect_only_at a2 web running
expect_guest_well web 1
