#!/bin/bash
# The site of a PostgreSQL guest loses power, with the default lease. Nobody gives a command, and a client at a third
# site is served again at the same address. Prints how long that took, and how old the data was.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
start_router
for host in a1 b1; do
    on $host sh -c 'ip link add br0 address 02:00:00:00:00:01 up type bridge && ip address add 192.168.77.1/24 dev br0'
    on $host sysctl -qw net.ipv4.ip_forward=1
    announce $host 192.168.77.0/24
done
postgres_vm a1 db
sql a1 -c 'create table orders (id serial, sent bigint)'
failover_cluster
for host in a1 b1; do
    printf '[[mapping]]\nsite = "%s"\nrouted = ["br0"]\n' A B >>"$(config $host)"
    printf '[routes]\ncommand = ["%s"]\nprefixes = ["192.168.77.0/24"]\n' "$PROJECT/node/packaging/route-hook" >>"$(config $host)"
    edit_config $host ''
done
join_arbiter c1
eventually lists a1 db a1
lifeboat policy db --address 192.168.77.2/24 --ready tcp:5432
eventually routes_to 192.168.77.2 a1
protect db --to B --every 5s
enable_failover a1 db --max-data-loss 30s
await_armed db a1 b1
settle

# The client connects again whenever it has no answer for 2 s. It notes when each transaction was sent and acknowledged.
cat >"$WORK/client" <<'CLIENT'
while sleep 0.2; do
    while sent=$((${EPOCHREALTIME/./} / 1000)) && echo "insert into orders (sent) values ($sent) returning sent;"; do sleep 0.1; done |
        psql -XqAt -v ON_ERROR_STOP=1 "$1&connect_timeout=2&tcp_user_timeout=2000&keepalives_idle=1&keepalives_interval=1" 2>/dev/null |
        while read -r sent; do echo "$sent $((${EPOCHREALTIME/./} / 1000))"; done
done
CLIENT
lab spawn c1 client -- bash "$WORK/client" "$DATABASE"
acknowledged=$(host_path c1 /spawn/client.log)
served_since() { (($(awk -v since="$1" '$1 > since' "$acknowledged" | wc -l) >= $2)); } # TIME TRANSACTIONS
eventually served_since 0 $((200 + RANDOM % 50))

lost=$(now_ms)
blackout a1
dark=$(now_ms)
eventually served_since "$dark" 20
routes_to 192.168.77.2 b1
expect_history db 'start a1, stop a1, start b1'
started=$(time_of start db b1)
answered=$(awk -v since="$dark" '$1 > since && !n++ { print $2 }' "$acknowledged")

# The recovered database has every transaction up to some instant, and every one since the recovery.
cp "$acknowledged" "$WORK/acknowledged"
sql c1 -c 'select sent from orders' -o "$WORK/found"
kept=$(sql c1 -c "select max(sent) from orders where sent <= $dark")
awk 'NR == FNR { found[$1]; next } !($1 in found) { print $1 }' "$WORK/found" "$WORK/acknowledged" >"$WORK/missing"
# shellcheck disable=SC2016 # These are fields of awk.
expect_nothing awk -v kept="$kept" -v dark="$dark" '$1 <= kept || $1 > dark' "$WORK/missing"
echo "after the loss, QEMU started at b1 in $((started - lost)) ms, and the client had an answer in $((answered - lost)) ms;" \
    "the data was $((lost - kept)) ms old, and lacked $(wc -l <"$WORK/missing") transactions"
expect_below "age of the data in ms" $((lost - kept)) 30000
expect_below "ms of the lease, against those until the start" 30000 $((started - lost))
expect_below "ms until the start" $((started - lost)) 70000
has_event b1 'a1.*lease|lease.*a1'
