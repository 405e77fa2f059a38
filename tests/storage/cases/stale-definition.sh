#!/bin/bash
# On any host, following an evacuation succeeds only once the source has undefined its VMs.
# A definition that is left there does not stand for the VM.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/operations.sh
. "$lib/operations.sh"
lab_up A=a1 B=b1
local_vm a1 web
write_noise a1 web
join_cluster
eventually is_current a1
lab wan set --rate 2mbit
start_evacuation
eventually expect_state b1 web paused
# libvirt cannot delete a mount point.
definition=/etc/libvirt/qemu/web.xml
on a1 mount --bind $definition $definition
lab wan set --rate 400mbit

expect_refusal 'not removed yet: web on a1' lifeboat_at b1 report --follow &
expect_refusal 'not removed yet: web on a1' lifeboat_at a1 report --follow
wait $!
expect_equal "copies of web" "$(copies web | xargs)" 'a1 shut off b1 running'

on a1 umount $definition
lifeboat_at b1 report --follow
expect_only_at b1 web running

lifeboat cancel "$(lifeboat report --json | jq -r .evacuation.id)"
virsh_at b1 dumpxml web --inactive | virsh_at a1 define /dev/stdin
for host in a1 b1; do
    eventually says $host vms 'map(.host) | sort == ["a1", "b1"]'
    expect_refusal 'at site B itself' lifeboat_at $host protect web --to B
done

echo "== it ends only once the destination has cleaned up, so that the next command is accepted"
tiny_vm a1 db
protect_once a1 B db
hold b1 conclude
lab spawn a1 evacuate -- "$LB" evacuate --from A --to B --vm db --yes
await_held b1 conclude
eventually expect_only_at b1 db running
eventually says a1 report '.evacuation.state == "done"'
sleep 3
expect_exit 1 test -e "$(host_path a1 /spawn/evacuate.exit)"
release b1 conclude
expect_spawned_exit a1 evacuate 0
lifeboat protect db --wait
