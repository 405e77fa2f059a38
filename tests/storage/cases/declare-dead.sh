#!/bin/bash
# The source loses power while the destination holds a complete copy without a commit. The guest might have run on
# and written to its shared disk, so declaring the source dead must not resume that copy.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/operations.sh
. "$lib/operations.sh"
NFS=yes lab_up A=a1 B=b1
lab vm boot a1 db --memory 96 --fill 1 --pass 1000 --disk 2 --verify shared --max-downtime-ms 2000
start_lifeboat
plan
lose_at_handover a1 db

declare_dead() { lifeboat_at b1 cancel --declare-dead a1 --whole-site --yes; }
eventually awaits_commit b1
expect_refusal copy-may-be-stale declare_dead
expect_equal "state of the copy" "$(state b1 db)" paused

virsh_at b1 destroy db
# The command asks its question only once the daemon would accept it.
would_accept() {
    expect_exit 1 at_terminal b1 n cancel --declare-dead a1 --whole-site
    expect_questions 1
}
eventually would_accept
declare_dead
virsh_at b1 start db
expect_guest_well db 2
