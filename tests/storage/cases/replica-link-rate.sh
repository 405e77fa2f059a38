#!/bin/bash
# Nobody has measured the link. A long first copy finds its rate, beside another host's rounds, and then takes half of it.
# After a slow spell it regains that rate.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
load_hooks
for host in a1 a2; do
    image $host "$IMAGES/$host.qcow2" 128M 120
    boot $host "vm-$host" --disk "$IMAGES/$host.qcow2"
done
join_cluster
for host in a1 a2; do eventually is_current $host; done
lab wan set --rate 30mbit
link_says() { says a2 status ".links[] | select(.name == \"A>B\") | $1"; } # FILTER
link_says .capacity_assumed

lifeboat protect vm-a1 vm-a2 --to B --every 1h
eventually link_says '.capacity_assumed | not'
link_says '.capacity_bytes_per_sec * 8 / 1e6 | . > 22 and . < 36'
eventually link_says '.arrived_bytes_per_sec * 8 / 1e6 | . > 10 and . < 19'

echo "== a slow spell lowers the estimate only while it lasts"
lab wan set --rate 8mbit
measure_link
link_says '.capacity_bytes_per_sec * 8 / 1e6 < 12'
lab wan set --rate 30mbit
eventually link_says '.capacity_bytes_per_sec * 8 / 1e6 | . > 22 and . < 36'
eventually link_says '.arrived_bytes_per_sec * 8 / 1e6 | . > 10 and . < 19'

echo "== the measurement does not count itself as a round"
lifeboat protect vm-a1 vm-a2 --pause
eventually link_says '.arrived_bytes_per_sec == 0'
measure_link
link_says '.capacity_bytes_per_sec * 8 / 1e6 | . > 22 and . < 36'
