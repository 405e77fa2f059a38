#!/bin/bash
# On battery, an evacuated host asks systemd to switch it off, if its own file allows that and nothing depends on it.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/systemd.sh"
lab_up A=a1,a2 B=b1 C=c1
use_systemd
load_hooks
tiny_vm a1 pinned
local_vm a2 db
tiny_vm c1 web
join_cluster
protect_once a2 b1 db
protect_once c1 b1 web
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
says b1 status '.stranded_vms == [] and .powered_off == ["a2"] and .switched_off == ["a2"]'
expect_output 'to be switched on again: a2' lifeboat_at b1 status

echo '== it raises no alarm'
eventually says b1 status '[.problems[] | select(.code != "on-battery")] == []'
has_event b1 'a2 is empty, and switches off'
for command in doctor vms replicas 'plan --from A --to B' 'plan --from B --to A'; do
    # shellcheck disable=SC2086 # These are several words.
    attempt lifeboat_at b1 $command
    ! grep -E 'unreachable|host-unchecked|from a backup' "$WORK/polled" || fail "$command raises an alarm"
done

echo '== a recovery needs no confirmation for it'
blackout c1
eventually can_recover b1 c1
recover_at b1 --from c1
expect_state b1 web running

echo '== a refusal by systemd is reported'
touch "$(host_path a1 /run/refuses-poweroff)"
lifeboat policy pinned --migrate auto
eventually says a1 status '.daemon_problems | tostring | test("cannot switch off: Access denied")'
expect_state b1 pinned running

echo '== restore waits for it, although a1 could take its VM'
ups OL
eventually says b1 status '.power.a1.on_battery == false'
evacuation_from() { # SITE|HOST
    { lifeboat_at b1 status --all --json || true; } | jq -r --arg from "$1" '.evacuations[] | select(.from == [$from]).id'
}
lifeboat_at b1 restore "$(evacuation_from A)" --yes
expect_state a1 pinned running
lifeboat_at b1 restore "$(evacuation_from a2)" --yes >"$WORK/restore" &
restore=$!
eventually grep 'db.*host-switched-off' "$WORK/restore"
grep 'Switch these hosts on.*: a2' "$WORK/restore"
# Longer than the command waits for any other blocked VM.
sleep 12

echo '== after its boot, it takes no VM while a lost host may count on its being off'
boot_host a2
eventually says b1 status '.powered_off == []'
eventually says a2 status '.return_awaits == ["c1"]'
expect_state b1 db running
PATIENCE=30 eventually lifeboat_at a2 cancel --declare-dead c1 --whole-site --yes
wait $restore
expect_state a2 db running
eventually test ! -e "$(host_path a2 /var/lib/lifeboat/absence.json)"
