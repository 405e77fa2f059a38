#!/bin/bash
# A wrong clock does not end the minimum retention, and the running time does.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
tiny_vm a1 db
join_cluster
edit_config b1 's/^enforce = true/&\nmin_retention = "1d"/'
eventually is_current a1
for byte in 1 2; do marked_point a1 db $byte --to B --every 1h; done
settle

blackout b1
boot_with_clock b1 +3y
all_ready
marked_point a1 db 3
expect_marks b1 db '1 3'

blackout b1
echo '{"format":"running-time","version":1,"running_ms":180000000}' >"$(host_path b1 /var/lib/lifeboat/running-time.json)"
boot_host b1
all_ready
marked_point a1 db 4
eventually expect_marks b1 db '3 4'
