#!/bin/bash
# The source loses power, and its VM is recovered and writes. Then the new host loses power too, and both boot.
# The VM starts by itself on the new host alone, with that write and its points. The source keeps its last write.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
tiny_vm a1 db
virsh_at a1 autostart db
join_cluster
eventually lists a1 db a1
settle
for byte in 1 2; do
    mark a1 db $byte
    protect db --to B --every 1h --keep-recent 3
done
mark a1 db 3
blackout a1 b1

boot_host b1
eventually can_recover b1 a1
recover_at b1 --from A
has_mark b1 "$(disk_of b1 db)" 2
mark b1 db 4
blackout b1

boot_host a1
eventually is_fenced a1 db held
boot_host b1
all_ready
eventually expect_only_at b1 db running
expect_starts a1 db 1
has_mark b1 "$(disk_of b1 db)" 4
has_mark a1 "$IMAGES/db.qcow2" 3
first=$(points_at b1 db | sed -n 1p)
has_mark b1 "$(exported b1 db --at "$first")" 1
