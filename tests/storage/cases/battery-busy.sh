#!/bin/bash
# A guest that writes without gaps gets recovery points during its migration.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
counter_vm a1 db 200 BUSY=1
configure 20
lab wan set --rate 20mbit
start_lifeboat
eventually is_current a1
protect db --to B --every 10s
start_evacuation
eventually expect_state b1 db paused
sleep 50
expect_state a1 db running
lose b1 a1
recover_at b1 --from A
# It commits at most ten times a second.
expect_booted a1 b1 db 200
