#!/bin/bash
# A host with a UPS evacuates to a host of the release OLD, and switches off with a promise that this host
# acknowledges.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/systemd.sh"
. "$(dirname "$0")/../lib/releases.sh"
lab_up A=a1,a2 B=b1
for host in a1 a2; do install_release "$host" "$new"; done
install_release b1 "$OLD"
use_systemd
load_hooks
tiny_vm a2 db
join_cluster
start_ups
use_ups 1s 'switch_off = true'
ups OB
eventually test -e "$(host_path a2 /run/poweroff)"
expect_state b1 db running
eventually says b1 report '.evacuation.state == "done"'
shut_down a2 poweroff
says b1 status '.switched_off == ["a2"]'
test -e "$(host_path a2 /var/lib/lifeboat/absence.json)"
