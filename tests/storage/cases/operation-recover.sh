#!/bin/bash
# A test recovery continues after a crash of its daemon, and a recovery after a power cut of its host.
# Neither repeats a VM that it has finished.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/operations.sh
. "$lib/operations.sh"
lab_up A=a1 B=b1
install_boot_trap b1
load_hooks
vms=(app db web)
for vm in "${vms[@]}"; do
    tiny_vm a1 "$vm"
    mark a1 "$vm" 1
done
start_lifeboat
eventually is_current a1
protect "${vms[@]}" --to B --every 1h

echo "== a test recovery"
# The test of a copy without a check ends when that writes to a disk.
pass() { # VM
    eventually operation_says a1 "$id" "any(.progress[]; .name == \"$1\" and (.text | startswith(\"awaiting\")))"
    mark b1 "lifeboat-test-$1" 5
    eventually operation_says a1 "$id" "any(.progress[]; .name == \"$1\" and .finished)"
}
id=$(lifeboat recover --test app db --detach --json | jq -er .operation)
pass app
eventually expect_state b1 lifeboat-test-db running
crash_daemon a1
start_daemon a1
eventually expect_starts b1 lifeboat-test-db 2
expect_equal "the repeated command's operation" "$(lifeboat recover --test app db --detach --json | jq -r .operation)" "$id"
pass db
lifeboat report --follow "$id" --html "$SHARED/test.html"
expect_output '2 of 2 VMs booted, but have no readiness check.' cat "$SHARED/test.html"
expect_starts b1 lifeboat-test-app 1
has_no_test_copies b1

echo "== a recovery"
lose b1 a1
hold_boot db
at_terminal b1 off recover --from A --detach
id=$(last_operation b1)
await_held_boot db
mark b1 app 9
blackout b1
allow_boot db
boot_host b1
eventually lifeboat_at b1 report "$id"
lifeboat_at b1 report --follow "$id"
for vm in db web; do runs_with_mark b1 $vm 1; done
# The power cut has ended it like any other VM.
has_mark b1 "$(disk_of b1 app)" 9
operation_says b1 "$id" '.state == "done" and [.progress[].text] == ["it is shut off on b1", "it runs on b1", "it runs on b1"]'
says b1 status '[.recoveries[].name] | sort == ["app", "db", "web"]'
