#!/bin/bash
# A guest wipes its data, and is recovered from the point before while its host lives.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
guest_bridge a1 1
guest_bridge b1 1
echo_vm a1 db 10
start_lifeboat
protect_once a1 B db
good=$(latest_point a1 db)
protect db --keep-recent 5
echoes a1 10 '!'
eventually expect_output 'COMMIT 0' console a1 db
write_live a1 db 5
protect db
wiped=$(latest_point a1 db)
lifeboat points

lifeboat recover --test db --at "$good"
grep -a 'BOOT [1-9]' "$(host_path b1 /var/log/libvirt/qemu/lifeboat-test-db-console.log)"
expect_refusal 'a1 is reachable' lifeboat recover db --at "$good" --from A --source-is-off
expect_refusal 'recovery point' lifeboat recover db --at 30d --replace --yes
expect_only_at a1 db running

lifeboat recover db --at "$good" --replace --yes
eventually expect_only_at b1 db running
eventually commits b1 db
(($(last_said b1 db BOOT) > 0))
expect_write_kept a1 db 5
has_no_alarm b1

echo "== the later points stay, so the choice can be corrected"
lifeboat_at b1 recover db --at "$wiped" --replace --yes
expect_runs_with b1 db 5
expect_protected b1 db a1 6
lifeboat_at b1 restore --yes
expect_runs_with a1 db 6

echo "== a VM that was rebuilt under its name is another VM"
local_vm a1 web
protect_once a1 B web
virsh_at a1 'destroy web; domrename web shop'
eventually points_of a1 shop
expect_output 'the name of its recovery point, web' lifeboat recover shop --replace --dry-run
virsh_at a1 undefine shop
boot a1 web
eventually is_current a1
expect_refusal 'is another one, and would run on' lifeboat recover web --replace --yes
expect_only_at a1 web running
