#!/bin/bash
# Rounds to a host whose CPU can only boot the VM, and rounds on libvirt 9.0 and QEMU 7.2 while a monitoring agent polls.
. "$(dirname "$0")/../lib/case.sh"
VERSIONS=b1=bookworm lab_up A=a1 B=b1
load_hooks
local_vm a1 modern --machine pc-i440fx-7.2 --cpu mode=maximum
local_vm b1 monitored
start_lifeboat
plan
expect_json plan '.vms[0].to == null'
protect modern --to B --every 1h
virsh_at a1 suspend modern

lab spawn b1 monitor -- sh -c 'while sleep 0.02; do echo domstats; done | virsh -q >/dev/null'
lifeboat_at b1 protect monitored --to A --every 1h --wait
for round in {1..100}; do
    guest_io b1 monitored 0 "write -q -P $round 4M 4k"
    protect monitored
    expect_round '.sent_bytes == 4096'
done
expect_state b1 monitored running
lose b1 a1
recover_at b1 --from A modern
expect_state b1 modern running
