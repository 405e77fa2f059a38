#!/bin/bash
# A host is powered off in an orderly way while its guest migrates over a thin link. The guest is shut down cleanly, and is
# recovered with every commit.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/systemd.sh"
lab_up A=a1 B=b1
load_hooks
use_systemd
counter_vm a1 db 8
join_cluster
protect_once a1 B db
lifeboat config set power.shutdown_wait=10s
lab wan set --rate 1mbit
start_evacuation
is_migrating() { virsh_at a1 domjobinfo db | grep 'Memory processed'; }
eventually is_migrating

begin_shutdown a1 poweroff
expect_output None virsh_at a1 domjobinfo db
lab wan set --rate 400mbit
stop_guests a1 "$PATIENCE"
expect_output CLEAN console a1 db
end_shutdown a1
eventually can_recover b1 a1
recover_at b1 --from A
expect_booted a1 b1 db
