#!/bin/bash
# A cluster of the release OLD, with recovery points, shared settings and a recovered VM, is upgraded one host at a time.
# Meanwhile the releases name each other, and no guest is disturbed. Old recoveries still fence, and rounds stay incremental.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/releases.sh"
lab_up A=a1,a2 B=b1
for host in "${HOSTS[@]}"; do install_release "$host" "$OLD"; done
image a1 "$IMAGES/db.qcow2" 64M 32
boot a1 db --disk "$IMAGES/db.qcow2"
virsh_at a1 autostart db
local_vm a1 web
local_vm a1 mail
local_vm a2 lost
join_cluster
protect_once a1 B db mail
protect_once a2 B lost
# A point of the old release, which a round of that release has replaced.
oldest=$(contents b1 "$(replica_file b1 db.qcow2)") oldest_time=$(latest_point b1 db)
write_live a1 db 6
protect db --keep-recent 9
lifeboat config set replication.ceiling=300Mbit/s
lose b1 a2
eventually misses a1 a2
eventually can_recover b1 a2
recover_at b1 --from a2

echo "== the releases name each other, and recover nothing"
instances() { for vm in db web mail; do virsh_at a1 domid $vm; done && virsh_at b1 domid lost; }
running=$(instances)
upgrade b1
eventually names_incompatible b1 a1
eventually names_incompatible a1 b1
expect_equal "the oldest point" "$(point_contents b1 db "$oldest_time")" "$oldest"
expect_output 300Mbit/s lifeboat_at b1 config show
expect_refusal 'still accepts connections' lifeboat_at b1 recover --from a1 mail --source-is-off
expect_only_at a1 mail running

echo "== the last host continues its old replica"
upgrade a1
eventually says a1 status 'any(.hosts[]; .name == "b1" and .state == "alive" and .hypervisor_up)'
expect_equal "the guests' processes" "$(instances)" "$running"
write_live a1 db 7
before=$(sent_mib)
old=$(contents b1 "$(replica_file b1 db.qcow2)") last=$(latest_point b1 db)
eventually protect db
expect_below "MiB sent by the round" $(($(sent_mib) - before)) 8
expect_equal "the last point of the old release" "$(point_contents b1 db "$last")" "$old"
expect_equal "the oldest point" "$(point_contents b1 db "$oldest_time")" "$oldest"

echo "== the old recovery fences a host that returns with the new release"
install_release a2 "$new"
boot_host a2
eventually expect_only_at b1 lost running
expect_starts a2 lost 1
await_cluster

echo "== VMs migrate and are recovered"
write_live a1 web 1
lifeboat_at a1 evacuate --from a1 --to B --vm web --yes
expect_runs_with b1 web 1
for host in "${HOSTS[@]}"; do has_no_alarm "$host"; done
lose b1 a1
eventually misses a2 a1
recover_at b1 --from a1 db
expect_runs_with b1 db 7
