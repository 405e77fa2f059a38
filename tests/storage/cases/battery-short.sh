#!/bin/bash
# Protected VMs whose memory needs far longer than the power lasts all get out with every commit. One guest ignores the
# power button, one has a shared disk, and the host that starts the evacuation dies.
. "$(dirname "$0")/../lib/case.sh"
NFS=yes lab_up A=a1,a2 B=b1
load_hooks
counter_vm a1 db 32
counter_vm a1 deaf 32 DEAF=1
DIRECTORY=$SHARED counter_vm a1 shared 32
virsh_at a1 autostart db
configure 5
lab wan set --rate 5mbit
start_lifeboat
eventually is_current a1
protect db deaf --to B --every 15s

lifeboat plan --from A --to B --deadline 75s --json >"$WORK/plan.json" || true
expect_json plan '.restarted == [] and .restart_would_save == 3'
lifeboat policy db --restart if-late
lifeboat_at a2 evacuate --from a1 --to B --deadline 75s --restart if-late --yes --detach
ends=$((SECONDS + 75))
eventually says a1 status '.evacuations != []'
# At once, since its consent to restarts must not lag behind the evacuation.
kill -KILL "$(<"$(host_path a2 /pid)")"
lab power-cut a2
PATIENCE=$((ends - SECONDS)) eventually all_run_at b1 db deaf shared
lifeboat report --follow
eventually says b1 report '[.restarted[].forced] | sort == [false, false, true]'
lab power-cut a1
for vm in db deaf shared; do expect_booted a1 b1 $vm; done
expect_output CLEAN console a1 db
says b1 report '[.restarted[].forced] | sort == [false, false, true]'
expect_equal "VMs with autostart" "$(virsh_at b1 list --autostart --name | xargs)" db

echo "== the source returns, and holds the replicas"
boot_host a1
await_contact a1 b1
await_replica b1 db
lifeboat_at b1 protect db --wait
expect_state a1 db ''
expect_starts a1 db 1
