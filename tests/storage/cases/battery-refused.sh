#!/bin/bash
# A host's shutdown keeps waiting for a restart that the destination refuses at first.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
hook=$(host_path b1 /etc/libvirt/hooks/qemu.d/refuse)
install -D /dev/stdin "$hook" <<HOOK
#!/bin/sh
[ "\$2" = prepare ] && [ -e "$SHARED/refuse" ] || exit 0
sleep 3
exit 1
HOOK
load_hooks
local_vm a1 db
join_cluster
protect_once a1 B db
start_ups
use_ups 2m 'restart = "if-late"'
write_live a1 db 5

touch "$SHARED/refuse"
ups 'OB LB' 0
PATIENCE=30 eventually says a1 status '.evacuations != []'
(sleep 18 && rm "$SHARED/refuse") &
stop_daemon a1
lose b1 a1
PATIENCE=30 eventually expect_runs_with b1 db 5
