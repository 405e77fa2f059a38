#!/bin/bash
# Real Nova runs a Linux guest on each of two hosts, one of them on real Ceph. Its controller dies, the guests leave while a
# client stays connected, and the site loses power. Nova cannot start them when it is back, and manages them again after one
# restore. Then the same follows with a sudden loss.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/managers.sh"
. "$(dirname "$0")/../lib/nova.sh"
PATIENCE=$((PATIENCE * 2))
cloud_up ceph
for n in 1 2; do create $n a$n; done
for n in 1 2; do eventually echoes b1 1$n; done
expect_output rbd virsh_at a2 dumpxml "$(domain 2)"
settle

site_returns() {
    local n
    lab power-on ctl
    controller_up
    for n in 1 2; do boot_equipped a$n; done
    compute_up a1
    compute_up a2 ceph
    await_cluster
    for n in 1 2; do
        eventually grep 'Failed to resume' "$(host_path a$n /spawn/compute.log)"
        expect_starts a$n "$(domain $n)" "${launched[n]}"
        expect_state b1 "$(domain $n)" running
    done
}

# The manual's steps.
give_back() {
    local n
    local -a committed
    for n in 1 2; do eventually owned_by b1 "$(domain $n)" b1; done
    await_contact
    lifeboat_at b1 restore --yes
    for n in 1 2; do
        eventually expect_only_at a$n "$(domain $n)" running
        has_switch_port a$n "$(port_id $n)"
        eventually echoes b1 1$n
        act $n '{"os-resetState": {"state": "active"}}' ACTIVE
        eventually has_said a$n $n COMMIT 1
        committed[n]=$(guest_said a$n $n COMMIT)
        hard_reboot $n
        eventually has_said a$n $n BOOT "${committed[n]}"
        guest_has_mark a$n "$(domain $n)" "$1"
        # Open vSwitch's userspace datapath can leave the tap down that Nova has just made anew.
        on a$n ip link set tap0000000$n-00 up
        eventually echoes b1 1$n
    done
    expect_output rbd virsh_at a2 dumpxml "$(domain 2)"
}

shelter() { # BYTE
    local n
    for n in 1 2; do
        eventually echoes b1 1$n
        mark b1 "$(domain $n)" "$1"
        launched[n]=$(starts a$n "$(domain $n)")
    done
}

echo "== the controller dies"
start_client b1 12
lab power-cut ctl
evacuate_all
expect_client_served "during the evacuation"
blackout a1 a2
expect_client_served "when the site lost power"
shelter 5
site_returns
give_back 5
lacks_secret b1 "$CEPH_KEY"

echo "== a sudden loss"
for n in 1 2; do
    await_rest a$n "$(domain $n)"
    lifeboat protect s$n --to B --every 1h --wait
done
on ctl sync
lab power-cut ctl
lose b1 a1 a2
recover_at b1 --from A
for n in 1 2; do guest_has_mark b1 "$(domain $n)" 5; done
shelter 6
site_returns
give_back 6
