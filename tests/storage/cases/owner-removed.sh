#!/bin/bash
# Three hosts are lost. a1 is removed after its recovery, a2 before it, and a3 is reinstalled before it.
# A removed host that boots again starts nothing.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2,a3 B=b1
for n in 1 2 3; do
    local_vm a$n db$n
    write_live a$n db$n $n
done
join_cluster
for n in 1 2 3; do protect_once a$n B db$n; done
for n in 1 2; do write_live a$n db$n 7; done
lose b1 a1 a2 a3
for host in a2 a3; do lifeboat_at b1 remove $host --yes; done

recover_at b1 --from a1
expect_runs_with b1 db1 1
lifeboat_at b1 remove a1 --yes

echo "== a removed host"
recover_at b1 --from a2
expect_runs_with b1 db2 2

echo "== a reinstalled host"
for directory in /{etc,var/lib}/{lifeboat,libvirt}; do find "$(host_path a3 "$directory")" -mindepth 1 -delete; done
lab power-on a3
join_host a3 b1
eventually is_ready a3
eventually says b1 status 'any(.hosts[]; .name == "a3" and .state == "alive" and .hypervisor_up)'
recover_at b1 --from a3
expect_runs_with b1 db3 3

echo "== the removed hosts boot"
for n in 1 2; do boot_host a$n; done
for n in 1 2; do
    eventually is_fenced a$n db$n removed
    expect_start_refused a$n db$n
done
# This time it knows of its removal from the start.
lab power-cut a1
boot_host a1
eventually is_fenced a1 db1 removed
expect_start_refused a1 db1
for n in 1 2; do
    expect_starts a$n db$n 1
    expect_write_kept a$n db$n 7
    expect_runs_with b1 db$n $n
done
