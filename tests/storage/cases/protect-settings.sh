#!/bin/bash
# A value that nobody gave for a VM follows its site, a given one travels with the VM, and no move lowers retention.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/points.sh"
lab_up A=a1 B=b1
load_hooks
has() { # VM FILTER: holds for its replica
    lifeboat_at b1 replicas --json -- "$1" | jq -e ".replicas | length == 1 and (.[0] | $2)"
}
keeps_hourly() { has "$1" ".keep.hourly == $2 and .origins.keep_hourly == $3"; } # VM COUNT ORIGIN
set_at() { lifeboat_at "$1" config set "${@:2}" 2>&1; }                          # HOST ARGUMENTS...
SITE='{origin: "site"}' GIVEN='{origin: "vm"}'

for vm in ledger logs; do local_vm a1 $vm; done
start_lifeboat
for vm in ledger logs; do eventually lists a1 $vm a1; done

echo "== VMs that were protected by hand follow a later setting, unless they were given a value"
expect_output 'ledger on a1 replicates to b1 every 5m (default). Earlier points kept: none.' lifeboat protect ledger --wait
lifeboat protect logs --keep-hourly 0 --every 5m --wait
expect_output 'lifeboat protect --keep-hourly site logs' set_at a1 --site A protect.keep_hourly=24
lifeboat config set protect.every=1h
eventually keeps_hourly ledger 24 "$SITE"
eventually has ledger '.every_s == 3600 and .origins.every.origin == "cluster"'
has logs '.every_s == 300'
keeps_hourly logs 0 "$GIVEN"
expect_output 'ledger: every 1h (cluster setting). Earlier points kept: 24 hourly (site setting).' lifeboat replicas
for byte in 1 2; do marked_point a1 ledger $byte; done
has ledger '.points > 1'
first=$(points_of b1 ledger | sed -n 1p)

echo "== so do those that are protected later, by hand or by the setting"
local_vm a1 mail
eventually lists a1 mail a1
expect_output '24 hourly (site setting)' lifeboat protect mail --wait
local_vm a1 web
lifeboat config set --site A protect.to=B
eventually keeps_hourly web 24 "$SITE"
expect_output '24 hourly (site setting)' lifeboat protect logs --keep-hourly site
expect_output 'every 5m (given for the VM)' lifeboat protect logs --keep-daily 3 --wait

echo "== an evacuation to a site without retention deletes no point"
lifeboat evacuate ledger logs --yes
BROUGHT='{origin: "site", brought_from: "a1"}'
for vm in ledger logs; do eventually has $vm '.host == "b1" and .replica_host == "a1"'; done
expect_output 'lifeboat protect --keep-hourly site ledger logs' set_at b1 --site B protect.keep_hourly=2 protect.keep_daily=7
eventually has ledger '.keep.daily == 7'
keeps_hourly ledger 24 "$BROUGHT"
has logs '.keep.daily == 3 and .origins.keep_daily.origin == "vm" and .every_s == 300'
expect_output "$first" points_of b1 ledger

echo "== a lower setting says what it deletes, and a host's file goes first"
expect_output 'can delete earlier recovery points of mail, web' set_at a1 --site A protect.keep_hourly=6
eventually keeps_hourly web 6 "$SITE"
edit_config a1 '1a protect.keep_hourly = 9'
eventually keeps_hourly web 9 '{origin: "file"}'
lifeboat protect web --keep-weekly 2 --wait

echo "== a recovery keeps both kinds of value"
lose b1 a1
recover_at b1 --from A web
eventually has web '.host == "b1" and .keep.daily == 7'
keeps_hourly web 9 '{origin: "file", brought_from: "a1"}'
has web '.keep.weekly == 2 and .origins.keep_weekly.origin == "vm"'

echo "== the runtime is shared, and what can run a command is not"
lifeboat_at b1 config set --site B host.runtime=20m
eventually says b1 status 'any(.hosts[]; .name == "b1" and .runtime_left_ms > 1100000)'
for key in hook.command=/bin/true confine.paths=/srv; do expect_refusal 'for security' lifeboat_at b1 config set $key; done
edit_config b1 '1a power.switch_off = false'
lifeboat_at b1 config show --json | jq -e 'any(.settings[]; .key == "power.switch_off" and .origin == "file")'
