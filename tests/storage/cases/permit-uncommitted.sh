#!/bin/bash
# The source loses power before its commit, and is declared dead. The copy resumes with disks of its own. The source might
# have run on, so the report calls the VM recovered.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
local_vm a1 db
policy a1 db '<policy max-downtime-ms="5000"/>'
join_cluster
protect_once a1 B db
write_live a1 db 7
lose_at_handover a1 db

eventually awaits_commit b1
lifeboat_at b1 cancel --declare-dead a1 --whole-site --yes
eventually expect_runs_with b1 db 7
eventually says b1 report '.arrived == [] and [.recovered[] | [.name, .to]] == [["db", "b1"]]'

boot_host a1
eventually expect_only_at b1 db running
expect_starts a1 db 1
