#!/bin/bash
# A listed host never starts, so a cluster of the release OLD follows the ownership rules of 0.2.0. One host is upgraded
# and converts unseen. The other recovers its VM by the old rules, and the VM runs once.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/releases.sh"
lab_up A=a1,a2 B=b1
for host in "${HOSTS[@]}"; do install_release "$host" "$OLD"; done
load_hooks
local_vm a1 db
configure 400
for host in a1 b1; do start_daemon $host; done
eventually reaches a1 b1
eventually reaches b1 a1
protect_once a1 B db
expect_protected a1 db b1 5
needs_permits() { grep -qs '"needs_permit": *true' "$(host_path "$1" /var/lib/lifeboat/guarded.json)"; } # HOST
if needs_permits a1 || needs_permits b1; then skip "the release OLD converts without all hosts"; fi

echo "== a1 converts while b1 is off"
settle
blackout b1
stop_daemon a1
lifeboat_at a1 carrier --stop
install_release a1 "$new"
start_daemon a1
eventually needs_permits a1
expect_runs_with a1 db 5
settle

echo "== b1 recovers by the old rules"
blackout a1
boot_host b1
eventually can_recover b1 a1
recover_at b1 --from A db
expect_runs_with b1 db 5
if needs_permits b1; then fail "b1 has converted without hearing of it"; fi

echo "== a1 returns, and b1 converts"
boot_host a1
eventually needs_permits b1
eventually expect_only_at b1 db running
expect_starts a1 db 1

echo "== both have permits, although a2 has never started"
upgrade b1
eventually owned_by a1 db b1
blackout b1
boot_host b1
await_release b1 db
start_unless_running b1 db
expect_runs_with b1 db 5
