#!/bin/bash
# All hosts lose power while the last one starts on the stores of the release OLD. The protected VM waits for its standby
# host, then runs once with its data, and can still be recovered.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/releases.sh"
lab_up A=a1,a2 B=b1
for host in "${HOSTS[@]}"; do install_release "$host" "$OLD"; done
local_vm a1 db
join_cluster
protect_once a1 B db
needs_permits() { grep -qs '"needs_permit": *true' "$(host_path "$1" /var/lib/lifeboat/guarded.json)"; } # HOST
eventually needs_permits a1
upgrade b1
upgrade a1
eventually says a1 status 'any(.hosts[]; .name == "b1" and .state == "alive" and .hypervisor_up)'
expect_protected a1 db b1 5
settle

stop_daemon a2
lifeboat_at a2 carrier --stop
install_release a2 "$new"
settle
needs_permits a1 || fail "a1 needs no permits beside a host of the old release"
journal=$(host_path a2 /var/lib/lifeboat/journal.redb)
touch -r "$journal" "$WORK/stopped"
start_daemon a2
deadline=$((SECONDS + PATIENCE))
until [[ $journal -nt $WORK/stopped ]]; do
    ((SECONDS < deadline)) || fail "a2 does not open its journal"
    sleep 0.005
done
blackout a1 b1 a2

boot_host a1
boot_host a2
eventually is_fenced a1 db held
expect_start_refused a1 db
boot_host b1
eventually expect_only_at a1 db running
expect_runs_with a1 db 5
await_cluster
eventually needs_permits b1

expect_protected a1 db b1 6
lose b1 a1
eventually misses a2 a1
recover_at b1 --from a1 db
expect_runs_with b1 db 6
boot_host a1
eventually expect_only_at b1 db running
