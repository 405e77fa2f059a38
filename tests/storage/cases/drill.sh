#!/bin/bash
# An application passes a test recovery while production serves on, and a replica that cannot boot fails it.
# Copies are isolated, change no replica, are removed after a crash, and give way to an evacuation.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
guest_bridge a1 1
guest_bridge b1 1
configure
printf '[monitoring]\nlisten = "127.0.0.1:7422"\n' >>"$(config b1)"
start_lifeboat
application
expect_exit 2 lifeboat policy db --after web
local_vm a1 blank
eventually is_current a1
lifeboat policy blank --ready-timeout 3s
protect_once a1 B blank
protect db web --to B --every 1h --together
eventually have_one_instant a1 db web
start_client a1 11

before=$(checksum b1 "$(replica_file b1 db.qcow2)")
expect_exit 1 test_recovery --html "$SHARED/test.html"
expect_json test '[.vms[] | {(.name): .outcome}] | add == {db: "passed", web: "passed", blank: "failed"}'
expect_json test 'all(.vms[] | select(.outcome == "passed"); .boot_ms > 0 and .data_age_s != null and .check == "tcp:7")'
expect_output '2 of 3 VMs passed' cat "$SHARED/test.html"
has_no_test_copies b1
expect_equal "the replica" "$(checksum b1 "$(replica_file b1 db.qcow2)")" "$before"
eventually says a1 replicas '[.replicas[] | select(.test_age_s) | .name] | sort == ["db", "web"]'
eventually metric b1 stored_replica_test_age_seconds '[0-9.]+'
expect_client_served "during the test"

echo "== a crash during a test, which loses its operation"
lifeboat policy blank --ready-timeout 5m
lab spawn b1 test -- "$LB" recover --test blank
eventually expect_state b1 lifeboat-test-blank running
lab kill b1 lifeboat KILL
eventually test -e "$(host_path b1 /spawn/lifeboat.exit)"
on b1 rm -r /var/lib/lifeboat/operations
start_daemon b1
eventually has_no_test_copies b1
await_cluster

echo "== a kept copy, and rounds beside it"
lifeboat recover --test db --keep
expect_equal "ports of the production bridge" "$(on b1 ip link show master br0)" ''
if (echoes b1 10); then fail "the production network reaches the copy"; fi
says a1 vms 'all(.[]; .host == "a1")'
has_no_alarm b1
for byte in 7 8; do
    write_live a1 db $byte
    protect db
done
guest_io b1 lifeboat-test-db 0 'read -q -P 0 4M 1M'
write_live b1 lifeboat-test-db 9

echo "== an evacuation, which keeps the boot order"
lifeboat evacuate --from A --to B --vm db --vm web --restart always --yes
has_no_test_copies b1
expect_runs_with b1 db 8
eventually says a1 report '[.services[] | select(.answered_after_ms) | .name] == ["db", "web"]'
lifeboat report
echoes b1 11
