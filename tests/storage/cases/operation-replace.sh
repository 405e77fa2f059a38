#!/bin/bash
# An operator returns three running VMs to a recovery point, and the daemon that took the command restarts while the
# second one boots. All three run again without a further command. Then a replacement is cancelled across a crash.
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
configure
public=$("$LB" keygen "$WORK/operator.key")
key=(--operator-key "$WORK/operator.key")
for host in a1 b1; do printf '[access]\noperator_keys = ["%s"]\n' "$public" >>"$(config $host)"; done
start_lifeboat
eventually is_current a1
protect "${vms[@]}" --to B --every 1h --keep-recent 3
first=$(for vm in "${vms[@]}"; do latest_point a1 "$vm"; done | sort | tail -n 1)
for vm in "${vms[@]}"; do mark a1 "$vm" 2; done
protect "${vms[@]}"

echo "== a restart of the daemon"
hold_boot db
lab spawn a1 replace -- "$LB" recover "${vms[@]}" --replace --at "$first" --yes "${key[@]}"
await_held_boot db
stop_daemon a1
allow_boot db
mark b1 app 9
python3 - "$WORK/operator.key" "$(host_path a1 /var/lib/lifeboat)" <<'PYTHON'
import base64, pathlib, sys
key = pathlib.Path(sys.argv[1]).read_bytes()
for file in pathlib.Path(sys.argv[2]).glob("operations/*"):
    assert not any(form in file.read_bytes() for form in (key, base64.b64encode(key), key.hex().encode())), file
PYTHON
start_daemon a1
for vm in "${vms[@]}"; do eventually expect_only_at b1 "$vm" running; done
expect_spawned_exit a1 replace 0
expect_output Reconnected cat "$(host_path a1 /spawn/replace.log)"
expect_no_output --resume lifeboat events
for vm in "${vms[@]}"; do expect_starts b1 "$vm" 1; done
runs_with_mark b1 app 9
for vm in db web; do runs_with_mark b1 $vm 1; done
says b1 status '[.operations[] | [.host, .kind, .state, .vms_finished]] == [["a1", "replace", "done", 3]]'
expect_nothing on a1 find /var/lib/lifeboat/operations -name '*.inputs'

echo "== a missing key is reported before the question"
expect_exit 1 at_terminal a1 y recover db --replace --at "$first"
expect_output --operator-key cat "$WORK/screen"
expect_questions 0

echo "== a cancellation, and a crash before it has ended"
hold_boot db
at_terminal a1 y recover db web --replace --at "$first" --detach "${key[@]}"
expect_questions 1
id=$(last_operation a1)
await_held_boot db
expect_refusal 'belongs to a1' lifeboat_at b1 cancel "$id"
lab spawn a1 cancel -- "$LB" cancel "$id"
eventually operation_says a1 "$id" '.state == "cancelling"'
crash_daemon a1
allow_boot db
start_daemon a1
expect_spawned_exit a1 cancel 0
expect_output 'it runs on b1' grep '^ *db ' "$(host_path a1 /spawn/cancel.log)"
expect_output 'stopped and undefined on b1' grep '^ *web ' "$(host_path a1 /spawn/cancel.log)"
expect_nothing copies web
expect_starts b1 db 2
expect_exit 1 lifeboat report --follow "$id"
operation_says a1 "$id" '.state == "cancelled" and [.result.recovery.vms[].outcome] == ["recovered", "failed"]'
