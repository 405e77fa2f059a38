#!/bin/bash
# Nobody gives a command after the UPS reports the outage, and a client finds every acknowledged transaction of a
# PostgreSQL guest at the safe site. Prints what each restart has cost.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1,b2
load_hooks
for host in "${HOSTS[@]}"; do database_network "$host"; done
postgres_vm a1 db
for vm in app1 app2; do counter_vm a2 $vm 160; done
eventually sql a1 -c 'create table orders (id serial, note text)'
join_cluster
for host in a1 a2; do eventually is_current $host; done
protect db app1 app2 --to B --every 15s
thin_link 5mbit
start_ups
use_ups 2m 'restart = "if-late"'

{ sql a1 <<<"insert into orders (note) values (md5(random()::text)) returning id, note \watch 0.05" || true; } >"$WORK/acknowledged" &
LOW_AT=$((SECONDS + 90)) discharge_until has_left 2
blackout a1 a2

host_of() { if [[ $(state b1 "$1") == running ]]; then echo b1; else echo b2; fi; }
eventually sql "$(host_of db)" -c 'select id, note from orders' -o "$WORK/found"
grep '|' "$WORK/acknowledged" >"$WORK/rows"
expect_below "transactions that make a test" 100 "$(wc -l <"$WORK/rows")"
expect_equal "lost transactions" "$(grep -vxFf "$WORK/found" "$WORK/rows" || (($? == 1)))" ''
echo "all $(wc -l <"$WORK/rows") acknowledged transactions are at $(host_of db)"
expect_output CLEAN console a1 db
for vm in app1 app2; do expect_booted a2 "$(host_of $vm)" $vm; done
lifeboat_at b1 report || true

logged_ms() { date +%s%3N -d "$(sed -n "s/: $3.*//p" "$(host_path "$1" "/var/log/libvirt/qemu/$2.log")" | tail -n 1)"; } # HOST VM TEXT
for one in a1/db a2/app1 a2/app2; do
    vm=${one#*/}
    echo "$vm: $(($(logged_ms "$(host_of "$vm")" "$vm" 'starting up') - $(logged_ms "${one%/*}" "$vm" 'shutting down'))) ms between its QEMU processes"
done
