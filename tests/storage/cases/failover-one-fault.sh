#!/bin/bash
# A VM that a lapse or a power cut has stopped runs again as soon as only one fault is left, also without autostart.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
failover_cluster
join_arbiter c1
protected_vms a1 db off
for vm in db off; do
    virsh_at a1 autostart --disable $vm
    enable_failover a1 $vm --max-data-loss 10m
done
virsh_at a1 destroy off
settle
history='start a1'

stops() {
    history+=', stop a1'
    eventually expect_history db "$history"
}
starts() {
    history+=', start a1'
    eventually expect_history db "$history"
    eventually runs_with a1 db 1
}

echo '== the arbiter reboots while the sites are cut off from each other'
cut_between A B
blackout c1
stops
lab power-on c1
start_arbiter c1
starts
lab wan heal
await_armed db a1 b1

echo '== the arbiter returns, and the recovering host does not'
blackout b1 c1
stops
eventually says a1 status 'tostring | test("db is held.*could fail it over is off")'
lab power-on c1
start_arbiter c1
starts
boot_host b1
await_armed db a1 b1

echo '== the host loses power for a moment, while the sites are cut off from each other'
settle
lifeboat failover pause
cut_between A B
blackout a1
stops
boot_host a1
starts
expect_history off 'start a1, stop a1'

echo '== a host that is alone with a VM that has migrated there says why it is off, and that it may be failing over'
lab wan heal
lifeboat failover resume
await_armed db a1 b1
lifeboat evacuate --from A --to B --vm db --yes
await_armed db b1 a1
isolate B
eventually says b1 status 'tostring | test("db is held")'
eventually says b1 failover '.vms[] | select(.name == "db") | .problem | tostring | test("[(]a1[)].*may recover it")'
eventually expect_output 'shut off' virsh_at b1 domstate db
eventually says b1 vms 'any(.name == "db" and .host == "b1" and (tostring | test("shut.off")))'
says b1 status '[.evacuations[].fallen[]] == []'
for host in a1 b1; do expect_resets $host 0; done
