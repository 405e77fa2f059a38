#!/bin/bash
# An outage starts a round at once. A flicker starts no evacuation, a low battery does, and the host's shutdown waits
# for the last changes, also if the destination is slow to accept a restart.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
hook=$(host_path b1 /etc/libvirt/hooks/qemu.d/slow)
install -D /dev/stdin "$hook" <<HOOK
#!/bin/sh
[ "\$2" != prepare ] || ! rm "$SHARED/slow" 2>/dev/null || sleep 12
HOOK
load_hooks
local_vm a1 db
local_vm a1 stays
join_cluster
protect_once a1 B db stays
lifeboat policy stays --migrate never
start_ups
use_ups 2m 'restart = "if-late"'

echo "== a flicker"
write_live a1 db 5
ups OB 30
eventually says b1 status '.power.a1.on_battery and (.problems | tostring | test("on-battery"))'
ups OL
eventually has_write b1 "$(replica_file b1 db.qcow2)" 5
eventually says b1 status '.power.a1.on_battery == false'
says a1 status '.evacuations == []'

echo "== upsmon shuts the host down"
touch "$SHARED/slow"
ups 'OB LB' 0
PATIENCE=30 eventually says a1 status '.evacuations != []'
write_live a1 stays 7
stop_daemon a1
lose b1 a1
eventually expect_runs_with b1 db 5
recover_at b1 stays --from A
expect_runs_with b1 stays 7
eventually says b1 status '.stranded_vms == []'
