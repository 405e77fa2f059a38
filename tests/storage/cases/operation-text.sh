#!/bin/bash
# Protection, a test and a recovery count their VMs, print each cause once, and end with what comes next.
# A report without an ID is that of the newest task.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/operations.sh
. "$lib/operations.sh"
lab_up A=a1 B=b1
load_hooks
vms=(app db web)
for vm in "${vms[@]}"; do tiny_vm a1 "$vm"; done
start_lifeboat
eventually is_current a1

screen_has() { # TEXT...
    local text
    for text; do expect_output "$text" cat "$WORK/screen"; done
}
count_on_screen() { grep -c -- "$1" "$WORK/screen" || true; } # PATTERN

echo "== protection"
lifeboat policy db web --ready agent --ready-timeout 2s
at_terminal a1 '' protect "${vms[@]}" --to B --every 1h --wait
screen_has 'All 3 VMs have a new recovery point.'

echo "== a test at a terminal, of a VM without a check"
at_terminal b1 '' recover --test app &
testing=$!
eventually screen_has 'app: awaiting the check of its copy on b1'
# The test of a copy without a check ends when that writes to a disk.
mark b1 lifeboat-test-app 5
wait $testing
screen_has '0 of 1 VM done' '1 of 1 VM booted, but has no readiness check.' 'lifeboat policy --ready tcp:22 app'
expect_output '1 of 1 VM booted' lifeboat_at b1 report
expect_output 'done, started on b1' lifeboat_at a1 report

echo "== a recovery without a terminal, in which two guests do not answer"
lose b1 a1
expect_exit 1 lifeboat_at b1 recover --from A --source-is-off 2>&1 | tee "$WORK/screen"
screen_has 'app was recovered on b1; ' 'web was recovered on b1, but is not ready yet' '3 of 3 VMs done' \
    '3 VMs were recovered on b1, from data that was up to' '2 of them have booted' 'When site A is back' '[service-not-ready]'
expect_equal "lines of progress" "$(count_on_screen 'VMs done$')" 3
expect_equal "steps" "$(count_on_screen ': queued\|: recovering on\|awaiting')" 0
expect_equal "notes on readiness" "$(count_on_screen '^not ready: ')" 1

echo "== the newest task, unless a script asks"
lifeboat_at b1 report | tee "$WORK/screen"
screen_has 'recovered, not all ready, started on b1' '3 VMs were recovered on b1'
expect_refusal 'no evacuation has been started' lifeboat_at b1 report --json
