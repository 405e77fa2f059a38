#!/bin/bash
# On any host, following an evacuation succeeds only once the source has undefined its VMs.
# A definition that is left there does not stand for the VM.
. "$(dirname "$0")/../lib/case.sh"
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
