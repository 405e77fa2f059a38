#!/bin/bash
# A cluster of the release OLD, with recovery points, shared settings and a recovered VM, is upgraded one host at a time. Migrations and
# recoveries work between the releases in both directions, old recoveries still fence, and rounds stay incremental.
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

echo "== migrations between the releases"
upgrade b1
eventually says b1 doctor '.ownership | .older_hosts + .pending_guarantees == []'
expect_equal "the oldest point" "$(point_contents b1 db "$oldest_time")" "$oldest"
expect_output 300Mbit/s lifeboat_at b1 config show
lifeboat_at b1 config set replication.ceiling=350Mbit/s
eventually expect_output 350Mbit/s lifeboat_at a1 config show
write_live a1 web 1
lifeboat_at a1 evacuate --from a1 --to B --vm web --yes
evacuation=$(lifeboat_at a1 report --json | jq -er .evacuation.id)
expect_runs_with b1 web 1
write_live b1 web 2
lifeboat_at b1 restore "$evacuation" --yes
expect_runs_with a1 web 2

echo "== the old recovery fences a host that returns with the new release"
install_release a2 "$new"
boot_host a2
eventually expect_only_at b1 lost running
expect_starts a2 lost 1
await_cluster

echo "== a new host recovers a VM of an old host"
expect_protected a1 mail b1 3
lose b1 a1
eventually misses a2 a1
recover_at b1 --from a1 mail
expect_runs_with b1 mail 3
boot_host a1
eventually expect_only_at b1 mail running
eventually expect_only_at a1 db running
expect_starts a1 mail 1
await_cluster

echo "== an old host recovers a VM of a new host"
expect_protected b1 mail a1 4
eventually keeps_definition a1 mail b1
lose a1 b1
eventually misses a2 b1
recover_at a1 --from b1 mail
expect_runs_with a1 mail 4
boot_host b1
eventually expect_only_at a1 mail running
eventually expect_only_at b1 lost running
expect_starts b1 mail 1
await_cluster

echo "== the last host continues its old replica"
# The power cut has invalidated the bitmap.
protect db
upgrade a1
await_cluster
write_live a1 db 7
before=$(sent_mib)
old=$(contents b1 "$(replica_file b1 db.qcow2)") last=$(latest_point b1 db)
protect db
expect_below "MiB sent by the round" $(($(sent_mib) - before)) 8
expect_equal "the last point of the old release" "$(point_contents b1 db "$last")" "$old"
expect_equal "the oldest point" "$(point_contents b1 db "$oldest_time")" "$oldest"
for host in "${HOSTS[@]}"; do has_no_alarm "$host"; done
lose b1 a1
eventually misses a2 a1
recover_at b1 --from a1 db
expect_runs_with b1 db 7

echo "== a host of the old release can still join"
on a2 "$OLD" join "$(lifeboat_at b1 invite)" --dir "$WORK/newcomer" --site A --name a3 --address "$(address a2):7430"
eventually says b1 status 'any(.hosts[]; .name == "a3")'
