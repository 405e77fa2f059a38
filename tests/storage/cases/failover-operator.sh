#!/bin/bash
# What an operator does with failover: opting in with a key, trying it, pausing it, and taking over when it is blocked
# or has no arbiter. The failover itself needs no key, and finishes an evacuation whose site has died.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12 OPERATOR_KEY=$WORK/operator.key
failover_lab A=a1 B=b1 C=c1
start_watchdog b1
failover_cluster
protected_vms a1 db
history='start a1'

# status, doctor and the verdict show the state.
expect_shown() { # AT STATE EXIT_CODE_OF_DOCTOR
    eventually failover_is "$1" db "$2"
    eventually shows "$@"
}
shows() {
    lifeboat_at "$1" failover | grep -E "\bdb\b.*\b$2\b"
    { lifeboat_at "$1" status || true; } | grep -E "\b$2\b"
    expect_exit "$3" lifeboat_at "$1" doctor >"$WORK/doctor"
    grep -E "\b$2\b" "$WORK/doctor"
    says "$1" doctor "any(.survival.vms[]; .name == \"db\" and (tostring | test(\"\\\\b$2\\\\b\")))"
}

# Site A loses all links for longer than a takeover needs, and the VM runs on.
expect_no_lease() {
    watchdog_is a1 disarmed
    isolate A
    expect_history_stays "$(takeover_s)" db "$history"
    lab wan heal
    await_cluster
    await_replica a1 db
    lifeboat protect db --wait
}

echo '== refusals'
expect_refusal arbiter enable_failover a1 db --max-data-loss 1m
join_arbiter c1
eventually says a1 failover '.arbiter != null'
eventually has_standby a1 db b1
expect_refusal watchdog enable_failover a1 db --max-data-loss 1m
start_watchdog a1
await_watchdogs a1
expect_refusal --operator-key lifeboat failover enable db --max-data-loss 1m --yes
expect_refusal --yes signed a1 failover enable db --max-data-loss 1m
says a1 failover '.vms == [] and .lease_s == 12 and .paused == false'

echo '== --report-only'
enable_failover a1 db --max-data-loss 1m --report-only
expect_shown b1 reporting 0
expect_no_lease
has_event b1 'db.*would|would.*db'

echo '== pause and resume'
enable_failover a1 db --max-data-loss 1m
expect_shown a1 armed 0
watchdog_is a1 armed
signed b1 failover pause
expect_no_lease
expect_shown a1 paused 0
signed a1 failover resume
await_armed db a1 b1
watchdog_is a1 armed

echo '== disable'
signed b1 failover disable db
expect_no_lease
says a1 failover '.vms == []'

echo '== unfence without the arbiter'
enable_failover a1 db --max-data-loss 1m
blackout b1 c1
history+=', stop a1'
eventually expect_history db "$history"
eventually expect_state a1 db 'shut off'
expect_start_refused a1 db
lifeboat unfence db --yes
history+=', start a1'
eventually expect_history db "$history"
expect_history_stays $((LEASE + 3)) db "$history"
expect_shown a1 unarmed 1
lab power-on c1
start_arbiter c1
boot_host b1
await_cluster
await_armed db a1 b1

echo '== the site dies during an evacuation'
mark_replicated a1 db 2
await_armed db a1 b1
lab wan set --rate 1mbit
head -c 7M /dev/urandom >"$SHARED/noise"
guest_io a1 db 0 "write -q -s $SHARED/noise 9M 7M"
start_evacuation
eventually has_event a1 'db started migrating'
sleep 3
blackout a1
lab wan set --rate 400mbit
eventually runs_with b1 db 2
expect_only_at b1 db running
eventually says b1 report 'any(.recovered[]; .name == "db" and .to == "b1")'
evacuation=$(jq -r .evacuation.id "$WORK/report.json")
boot_host a1
await_cluster
lifeboat_at b1 cancel "$evacuation"
await_armed db b1 a1
expect_only_at b1 db running
history=$(history_of db)

echo '== the data is too old'
enable_failover b1 db --max-data-loss 10s
mark b1 db 3
lifeboat_at b1 protect db --every 1h --wait
mark b1 db 4
sleep 15
expect_shown a1 unarmed 1
blackout b1
history+=', stop b1'
eventually has_event a1 failover-blocked
expect_shown a1 blocked 1
expect_history_stays $LEASE db "$history"
blackout c1
expect_refusal --operator-key lifeboat recover --from B --source-is-off db
signed a1 recover --from B --source-is-off db
eventually runs_with a1 db 3
expect_history_stays $((LEASE + 3)) db "$history, start a1"
for host in a1 b1; do expect_resets $host 0; done
