#!/bin/bash
# A PostgreSQL guest under load has a second disk of DATA_MIB (16,384). Its first copy outlasts link cuts and a power cut
# of the replica's host. Then its own host loses power, and a client finds out how old the recovered data is.
# Needs three times that disk in /var/tmp.
PATIENCE=${PATIENCE:-1800} DATA_MIB=${DATA_MIB:-16384}
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
lab wan set --rate 2gbit
for host in a1 b1; do database_network $host; done
large_image a1 "$IMAGES/data.qcow2" "$DATA_MIB"
postgres_vm a1 db "<disk type='file' device='disk'><driver type='qcow2' cache='none'/><source file='$IMAGES/data.qcow2'/><target dev='vdb' bus='virtio'/></disk>"
on a1 pgbench -qi "$DATABASE"
sql a1 -c 'create table orders (id serial)'
configure 2000
for host in a1 b1; do printf '[replication]\nceiling = "1500Mbit/s"\n' >>"$(config $host)"; done
settle
start_lifeboat
eventually lists a1 db a1

has() { (($(on b1 du -m "$(replica_file b1 data.qcow2)" | cut -f1) >= DATA_MIB * $1 / 100)); } # PERCENT
cut_link() {
    lab wan cut
    eventually is_lost a1 b1
    lab wan heal
}

lab spawn a1 pgbench -- pgbench --client 2 --rate 40 --time 7200 "$DATABASE"
# The client notes when each transaction was acknowledged.
{ sql a1 <<<'insert into orders default values returning id \watch 0.05' || true; } |
    while read -r id; do [[ -z $id ]] || echo "$id $((${EPOCHREALTIME/./} / 1000))"; done >"$WORK/acknowledged" &
began=$SECONDS read_before=$(read_mib a1 db)
lifeboat protect db --to B --every 5s
eventually has 25
cut_link
eventually has 50
blackout b1
boot_host b1
database_network b1
eventually has 75
cut_link
eventually replica_says db '.[0].age_s != null'
read_mib=$(($(read_mib a1 db) - read_before))
echo "the first copy took $((SECONDS - began)) s, and read $read_mib MiB"
expect_below "MiB read" "$read_mib" $((DATA_MIB + 1024))

cut_link
eventually replica_says db '.[0].age_s < 5'
worst=0 until=$((SECONDS + 60 + RANDOM % 10))
while ((SECONDS < until)); do
    age=$(lifeboat_at b1 replicas --json | jq -e '.replicas[0].age_s')
    ((age <= worst)) || worst=$age
    sleep 1
done
[[ ! -e $(host_path a1 /spawn/pgbench.exit) ]] || fail "pgbench has ended: $(<"$(host_path a1 /spawn/pgbench.log)")"
lose b1 a1
recover_at b1 --from A
eventually sql b1 -c 'select max(id), count(*) from orders' -o "$WORK/found"
IFS='|' read -r last count <"$WORK/found"
expect_equal "orders up to the last" "$count" "$last"
expect_equal "totals of pgbench" "$(sql b1 -c 'select count(distinct sum) from (select sum(abalance) from pgbench_accounts
    union all select sum(tbalance) from pgbench_tellers union all select sum(delta) from pgbench_history) as sums')" 1
qemu-img compare -U "$(host_path a1 "$IMAGES/data.qcow2")" "$(host_path b1 "$IMAGES/data.qcow2")"

read -r acknowledged ended_ms < <(tail -n 1 "$WORK/acknowledged")
kept_ms=$(awk -v last="$last" '$1 <= last { at = $2 } END { print at }' "$WORK/acknowledged")
echo "the client has lost $((acknowledged - last)) of $acknowledged transactions, those of the last $((ended_ms - kept_ms)) ms;" \
    "the highest age that Lifeboat showed in the minute before was $worst s"
