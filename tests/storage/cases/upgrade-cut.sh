#!/bin/bash
# All hosts lose power while they convert the ownership records of the release OLD. The protected VM waits for its standby
# host, then runs once with its data, and can still be recovered.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/releases.sh"
lab_up A=a1,a2 B=b1
for host in "${HOSTS[@]}"; do install_release "$host" "$OLD"; done
local_vm a1 db
join_cluster
protect_once a1 B db
upgrade b1
upgrade a1
expect_protected a1 db b1 5
settle

has_converted() { grep -qs '"needs_permit": *true' "$(host_path "$1" /var/lib/lifeboat/guarded.json)"; }
stop_daemon a2
lifeboat_at a2 carrier --stop
install_release a2 "$new"
settle
! has_converted a1 || fail "a1 has converted beside a host of the old release"
start_daemon a2
deadline=$((SECONDS + PATIENCE))
until has_converted a1 || has_converted b1; do
    ((SECONDS < deadline)) || fail "no host converts"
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
eventually has_converted b1

expect_protected a1 db b1 6
lose b1 a1
eventually misses a2 a1
recover_at b1 --from a1 db
expect_runs_with b1 db 6
boot_host a1
eventually expect_only_at b1 db running
