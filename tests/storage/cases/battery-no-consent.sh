#!/bin/bash
# Without consent no guest is restarted. A power cut then loses at most two replication intervals, of a waiting VM and
# of one in mid-migration. The safe site reports them until they run.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
for vm in first second; do counter_vm a1 $vm 64; done
configure 5
lab wan set --rate 5mbit
start_lifeboat
eventually is_current a1
protect first second --to B --every 10s
lifeboat policy first --priority 90
start_ups
ups OL 60
use_ups 2m
eventually says a1 doctor 'tostring | test("battery-short") and test("would save 2 more")'

LOW_AT=$((SECONDS + 60)) discharge_until has_left 2
all_run_at a1 first second
expect_state b1 first paused
lose b1 a1
says b1 status '[.stranded_vms[].name] | sort == ["first", "second"]'
lifeboat_at b1 report || true
recover_at b1 --from A
# A guest commits at most ten times a second.
for vm in first second; do expect_booted a1 b1 $vm 200; done
eventually says b1 status '.stranded_vms == []'
