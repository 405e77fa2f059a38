#!/bin/bash
# The source loses power while the destination holds a complete copy without a commit. The guest might have run on
# and written to its shared disk, so declaring the source dead must not resume that copy.
. "$(dirname "$0")/../lib/case.sh"
NFS=yes lab_up A=a1 B=b1
lab vm boot a1 db --memory 96 --fill 1 --pass 1000 --disk 2 --verify shared --max-downtime-ms 2000
start_lifeboat
plan
lose_at_handover a1 db

declare_dead() { lifeboat_at b1 cancel --declare-dead a1 --whole-site --yes; }
is_refused_as_stale() { [[ $(declare_dead 2>&1 || true) == *copy-may-be-stale* ]]; }
eventually is_refused_as_stale
expect_equal "state of the copy" "$(state b1 db)" paused

virsh_at b1 destroy db
eventually declare_dead
virsh_at b1 start db
expect_guest_well db 2
