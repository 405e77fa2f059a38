#!/bin/bash
# `status` and `doctor` say the same at each stage of a cluster's life, and agree with libvirt. Each event is one problem.
# The loss of a VM is no choice until the operator has made it, and `restore` forgets no VM.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/survival.sh"
lab_up A=a1,a2 B=b1
bridges=0
for host in a1 a2 b1; do guest_bridge $host "$((++bridges))"; done
echo_vm a1 db 10
echo_vm a2 web 11
tiny_vm a2 scratch
join_cluster
eventually lists b1 scratch a2

is() { says "$1" status ".present | .situation == \"$2\" and ($3)"; } # AT SITUATION FILTER
agrees_with_libvirt() { # AT
    local name host
    while read -r name host; do
        expect_only_at "$host" "$name" running
    done < <(lifeboat_at "$1" status --json | jq -r '.present.vms[] | select(.state == "running") | "\(.name) \(.host)"')
}
sentence() { head -n 1 "$WORK/$1" | sed -E 's/([0-9]+[smh] ?)+/TIME/g'; } # COMMAND
stage() { # AT SITUATION FILTER
    eventually is "$@"
    agrees_with_libvirt "$1"
    echo "== $2"
    lifeboat_at "$1" status | tee "$WORK/status"
    { lifeboat_at "$1" doctor 2>&1 || true; } | tee "$WORK/doctor"
    expect_equal "doctor's sentence" "$(sentence doctor)" "$(sentence status)"
}

stage b1 unprotected '[.vms[].protection] == ["none", "none", "none"]'
expect_output 'lifeboat config set --site A protect.to=B' cat "$WORK/doctor"
expect_no_output 'accepted' cat "$WORK/doctor"

lifeboat unprotect scratch --yes
lifeboat policy db --address 192.0.2.10/24 --ready tcp:7
lifeboat policy web --address 192.0.2.11/24 --ready tcp:7
lifeboat config set --site A protect.to=B protect.keep_hourly=24
stage b1 needs_attention '[.vms[] | select(.protection == "replica" and .keep.hourly == 24 and .next_step != null)] | length == 2'
for host in a1 a2 b1; do set_runtime $host 30m; done
measure_link
test_recovery --keep
echo "== a test that cannot start says nothing about the replica"
expect_refusal 'has a test copy already' lifeboat recover --test db
lifeboat recover --test --clean
stage b1 prepared '.level == "good" and .causes == [] and (.summary | test("chosen to leave 1 VM unprotected"))'

lifeboat evacuate --from a1 --to B --yes
lifeboat evacuate --from a2 --to B --yes
stage b1 away '[.vms[] | [.name, .host, .home]] | sort == [["db", "b1", "a1"], ["scratch", "b1", "a2"], ["web", "b1", "a2"]]'
expect_output 'These VMs stay away: db (on b1)' lifeboat restore --dry-run
lifeboat restore --all --yes
expect_only_at a1 db running
expect_only_at a2 web running
eventually says b1 status '[.hosts[].takes_arrivals] | all'
expect_output 'No VM has to return' lifeboat restore --all --yes

echo "== what happens to a VM later is no fault of the restore"
virsh_at a2 destroy scratch
eventually says b1 status '.present | any(.vms[]; .state == "shut_off") and all(.vms[]; .home == null)'
expect_no_output arrived-shut-off lifeboat_at b1 status
eventually lifeboat protect db web --wait

lose b1 a1 a2
stage b1 outage '[.vms[].state] == ["unreachable", "unreachable", "unreachable"] and (.summary | test("2 VMs can be recovered"))'
expect_equal problems "$(grep -c '^!' "$WORK/status")" 1
expect_equal commands "$(grep -o 'lifeboat recover[^`]*' "$WORK/status")" 'lifeboat recover --from A'

lifeboat_at b1 recover --from A db web --source-is-off
stage b1 recovered '(.summary | test("^2 VMs were recovered at site B, from data that was up to .* 1 VM is still")) and (.causes | length == 1)'

boot_host a1
boot_host a2
guest_bridge a1 1
guest_bridge a2 2
await_cluster
stage b1 recovered '[.vms[] | select(.next_step.action == "restore it" and .protection == "replica")] | length == 2'
lifeboat_at b1 restore --all --yes
eventually says b1 status '.present | all(.vms[]; .home == null) and ([.vms[] | select(.state == "running").host] | sort == ["a1", "a2"])'
agrees_with_libvirt b1
lifeboat_at b1 status
