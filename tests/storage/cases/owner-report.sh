#!/bin/bash
# The source loses power while an evacuation updates a VM's replica. The report and the hook call the VM recovered,
# not arrived, before and after the source returns.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
local_vm a1 db
write_live a1 db 1
install_gate a1
configure 400
printf '[hook]\ncommand = ["/bin/sh", "-c", "cat >>%s"]\n' "$WORK/events" >>"$(config b1)"
start_lifeboat
protect_once a1 B db
lab wan set --rate 1mbit
write_noise a1 db
write_live a1 db 7
before=$(sent_mib)
start_evacuation
is_sending() { (($(sent_mib) > before + 1)); }
eventually is_sending
eventually grep evacuation_started "$WORK/events"
lose b1 a1
lab wan set --rate 400mbit

recover_at b1 --from A
expect_runs_with b1 db 1

reports_recovery() { says "$1" report '.arrived == [] and [.recovered[] | [.name, .to, .data_age_ms > 0]] == [["db", "b1", true]]'; }
eventually reports_recovery b1
eventually grep vm_recovered "$WORK/events"

boot_host a1
eventually expect_only_at b1 db running
for host in a1 b1; do
    eventually reports_recovery $host
    expect_exit 1 lifeboat_at $host report --follow | tee "$WORK/shown"
    grep -q recovered "$WORK/shown"
    if grep '1 of 1 VM arrived' "$WORK/shown"; then fail "$host counts db as arrived"; fi
done
jq -s . "$WORK/events" >"$WORK/hook.json"
expect_json hook '[.[] | select(.event | IN("vm_recovered", "vm_arrived")) | [.event, .vm.name, .recovery.data_age_ms > 0]] == [["vm_recovered", "db", true]]'
expect_write_kept a1 db 7
expect_starts a1 db 1
