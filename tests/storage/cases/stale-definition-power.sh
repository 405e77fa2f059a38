#!/bin/bash
# A source loses power before it has undefined a migrated VM. When it returns, it removes the definition and never starts it.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
local_vm a1 web
write_noise a1 web
write_live a1 web 7
join_cluster
eventually is_current a1
lab wan set --rate 2mbit
start_evacuation
eventually expect_state b1 web paused
# libvirt cannot delete a mount point.
on a1 mount --bind /etc/libvirt/qemu/web.xml{,}
lab wan set --rate 400mbit
eventually says b1 report '.evacuation.state == "done"'
expect_equal "copies of web" "$(copies web | xargs)" 'a1 shut off b1 running'

expect_output '1 of 1 VM arrived' lifeboat_at b1 report --follow &
following=$!
lab power-cut a1
wait $following
boot_host a1
eventually expect_only_at b1 web running
expect_starts a1 web 1
expect_runs_with b1 web 7
