#!/bin/bash
# On battery, an evacuated host asks systemd to switch it off, if its own file allows that and nothing depends on it.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/systemd.sh"
lab_up A=a1,a2 B=b1
use_systemd
load_hooks
tiny_vm a1 pinned
local_vm a2 db
join_cluster
protect_once a2 B db
lifeboat policy pinned --migrate never
start_ups
use_ups 5s 'switch_off = true'
has_event() { lifeboat_at "$1" events | grep -F "$2"; } # HOST TEXT
is_switched_off() { test -e "$(host_path "$1" /run/poweroff)"; } # HOST

echo '== no shared setting can allow it'
attempt lifeboat config set --site A power.switch_off=true
((ATTEMPT != 0)) || fail 'switch_off was shared'

echo '== on mains, an empty host stays on'
lifeboat evacuate --from a2 --to B --yes
sleep 6
expect_nothing find "$(host_path a2 /run)" -maxdepth 1 -name poweroff

echo '== on battery, it switches off, although it has the replica of the VM that has left it'
ups OB
eventually is_switched_off a2
has_event a2 'a2 is empty, and switches off'
shut_down a2 poweroff
eventually has_event a1 'a1 stays on, because the VM pinned is still there'
expect_nothing find "$(host_path a1 /run)" -maxdepth 1 -name poweroff
expect_state b1 db running
says b1 status '.stranded_vms == [] and .powered_off == ["a2"]'
expect_output 'to be switched on again: a2' lifeboat_at b1 status

echo '== a refusal by systemd is reported'
touch "$(host_path a1 /run/refuses-poweroff)"
lifeboat policy pinned --migrate auto
eventually says a1 status '.daemon_problems | tostring | test("cannot switch off: Access denied")'
expect_state b1 pinned running

echo '== it rejoins after its boot'
ups OL
boot_host a2
eventually says b1 status '.powered_off == [] and all(.hosts[]; .state == "alive")'
