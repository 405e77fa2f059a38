#!/bin/bash
# The world changes while an operation is interrupted: an administrator defines a replaced VM again, the stored
# signatures expire, a target loses power, and a lost host returns. Each takeover asks one question.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/operations.sh
. "$lib/operations.sh"
lab_up A=a1 B=b1 C=c1
install_boot_trap b1
load_hooks
vms=(app db web x1 x2 x3 y1 y2)
for vm in "${vms[@]}"; do tiny_vm a1 "$vm"; done
virsh_at a1 dumpxml --inactive web >"$WORK/web.xml"
CONFINE=no join_cluster
public=$("$LB" keygen "$WORK/operator.key")
key=(--operator-key "$WORK/operator.key")
edit_config b1 "\$a [access]\noperator_keys = [\"$public\"]"
protect_once a1 B "${vms[@]}"
eventually lists c1 x3 a1

echo "== a cancelled test keeps no copy"
id=$(lifeboat recover --test web --keep --detach --json | jq -er .operation)
eventually expect_state b1 lifeboat-test-web running
expect_output 'no copy is kept' lifeboat cancel "$id"
has_no_test_copies b1

echo "== a cancelled replacement says how to recover a VM that it leaves undefined"
hold_boot y1
id=$(lifeboat recover y1 y2 --replace --at 1s --yes --detach --json "${key[@]}" | jq -er .operation)
await_held_boot y1
lab spawn a1 cancel -- "$LB" cancel "$id"
eventually operation_says a1 "$id" '.state == "cancelling"'
allow_boot y1
expect_spawned_exit a1 cancel 0
operation_says a1 "$id" '.progress[0].text == "it runs on b1"'
read -ra advice < <(jq -r '.progress[1].text | capture("`lifeboat (?<words>.*)`").words' "$WORK/operation.json")
lifeboat "${advice[@]}" --yes "${key[@]}"
expect_only_at b1 y2 running

echo "== the key that only the target requires is missed before the question"
expect_exit 1 at_terminal c1 y recover app --replace
expect_output 'one of its operators' cat "$WORK/screen"
expect_questions 0

echo "== an administrator starts a replaced VM again, and the signatures expire"
hold_boot app
id=$(lifeboat_at c1 recover app db web --replace --yes --detach --json "${key[@]}" | jq -er .operation)
await_held_boot app
expect_refusal "task $id is recovering it" lifeboat recover db --replace --dry-run
crash_daemon c1
allow_boot app
virsh_at a1 "define $WORK/web.xml; start web"
eventually owned_by b1 web a1
sed -i -E 's/"unix_s":[0-9]+/"unix_s":1/g' "$(host_path c1 "/var/lib/lifeboat/operations/$id.inputs")"
start_daemon c1
eventually operation_says c1 "$id" .needs_key
expect_refusal "recover --resume $id --operator-key" lifeboat_at c1 report --follow "$id"
expect_nothing copies db
expect_exit 1 lifeboat_at c1 recover --resume "$id" "${key[@]}"
operation_says c1 "$id" '[.progress[].text] == ["it runs on b1", "it runs on b1", "it runs on a1"]'
expect_only_at a1 web running
expect_starts a1 web 2
expect_starts b1 web 0

echo "== the target loses power, and the lost host comes and goes while no daemon runs the operation"
lose c1 a1
hold_boot x1
id=$(lifeboat_at c1 recover x1 x2 x3 --from A --source-is-off --detach --json "${key[@]}" | jq -er .operation)
await_held_boot x1
blackout b1
allow_boot x1
expect_refusal 'b1 is unreachable. It continues by itself' lifeboat_at c1 report --follow "$id"
says c1 status 'any(.problems[]; .text | contains("is stalled"))'
crash_daemon c1
boot_host b1
boot_host a1
eventually says b1 status 'any(.hosts[]; .name == "a1" and .state == "alive")'
eventually owned_by a1 x1 b1
lose b1 a1
start_daemon c1
eventually operation_says c1 "$id" '.state == "failed" or .needs_key'
expect_exit 1 lifeboat_at c1 recover --resume "$id" "${key[@]}"
operation_says c1 "$id" '.result.recovery.vms | .[0].outcome == "recovered" and all(.[1:][]; .reasons[0] | contains("a1 has returned"))'
for vm in x2 x3; do expect_starts b1 $vm 0; done

echo "== one question for a recovery without a silent host"
lose b1 c1
expect_refusal '--without c1' recover_at b1 x2 --from A "${key[@]}"
at_terminal b1 off recover x2 --from A "${key[@]}"
expect_questions 1
for text in 'No answer from: a1, c1.' 'has ended: a1' 'unfenced, on: c1'; do expect_output "$text" cat "$WORK/screen"; done
owned_by b1 x2 b1

echo "== unfence"
blackout b1
boot_host a1
eventually is_fenced a1 x3 held
expect_exit 1 at_terminal a1 y unfence nobody
expect_questions 0
expect_exit 1 at_terminal a1 y unfence x3 nobody
expect_output 'Let x3 start on this host?' cat "$WORK/screen"
at_terminal a1 y unfence --all
expect_questions 1
expect_output 'No answer from: b1, c1.' cat "$WORK/screen"
says a1 status '.held_vms == []'
virsh_at a1 'start x3; start web'
expect_output 'No VM is held' lifeboat unfence --all --yes
