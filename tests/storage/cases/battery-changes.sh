#!/bin/bash
# The choice between a live migration and a restart follows the battery and the link.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
join_cluster
start_ups
use_ups 3s 'restart = "if-late"'

# Starts an outage with one VM, whose live migration takes about a minute. Returns once that is under way.
begin() { # VM SECONDS_OF_BATTERY
    echo "== $1"
    # A daemon would measure the dirty rate of the boot.
    stop_daemon a1
    counter_vm a1 "$1" 256
    start_daemon a1
    await_cluster
    eventually is_current a1
    protect "$1" --to B --every 15s
    thin_link 40mbit
    LOW_AT=$((SECONDS + $2))
    discharge_until expect_state b1 "$1" paused
}

finish() { # VM
    lifeboat report --follow
    ups OL
    lifeboat cancel "$(lifeboat report --json | jq -r .evacuation.id)"
    virsh_at b1 destroy "$1"
    # The cancellation holds until the daemon has seen steady mains for evacuate_after.
    eventually on a1 jq -e '.data == null' /run/lifeboat/outage.json
}

begin ample 600
discharge_until all_run_at b1 ample
expect_live b1 ample
finish ample

begin battery-halves 120
LOW_AT=$(((LOW_AT + SECONDS) / 2))
discharge_until all_run_at b1 battery-halves
expect_booted a1 b1 battery-halves
finish battery-halves

begin link-halves 120
lab wan set --rate 20mbit
discharge_until all_run_at b1 link-halves
expect_booted a1 b1 link-halves
finish link-halves

begin mains-returns 140
lab wan set --rate 10mbit
discharge_until has_left 90
lifeboat plan --from A --to B --json >"$WORK/plan.json"
expect_json plan '.restarted != []'
ups OL
# The time passes at which it would have been restarted.
sleep 40
expect_state a1 mains-returns running
lab wan set --rate 400mbit
eventually all_run_at b1 mains-returns
expect_live b1 mains-returns
