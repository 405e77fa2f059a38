#!/bin/bash
# A paused VM has a recovery point after an evacuation and after its restore, and is recovered when its host is lost.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
tiny_vm a1 db
mark a1 db 7
join_cluster
protect_once a1 B db
virsh_at a1 suspend db
eventually is_current a1
has_point_at() { says "$1" replicas "any(.replicas[]; .name == \"db\" and .host == \"$2\" and .age_s != null and .problem == null)"; } # REPLICA_HOST HOST

lifeboat evacuate db --to B --yes
eventually has_point_at a1 b1
eventually has_no_overlay b1 db
eventually lifeboat_at b1 protect db --wait
lifeboat_at b1 restore --yes
eventually has_point_at b1 a1
eventually has_no_overlay a1 db
expect_only_at a1 db paused

lose b1 a1
recover_at b1 --from a1
has_mark b1 "$(disk_of b1 db)" 7
