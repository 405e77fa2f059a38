#!/bin/bash
# Real Pacemaker runs a transient VM with an Open vSwitch port. It cannot start the VM after an evacuation or a recovery, also
# when its host comes back from a power cut, and manages it again after one restore.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/managers.sh"
lab_up A=a1 B=b1
port=00000001-0000-4000-8000-000000000001
equip a1
load_hooks
switch_up a1
bridge b1 br-dr
image a1 "$IMAGES/db.qcow2"
VOLUME_TYPE=file VOLUME_FORMAT=qcow2 VOLUME_XML="<source file='$IMAGES/db.qcow2'/>"
volume_xml db "<interface type='bridge'><mac address='52:54:00:00:00:01'/><source bridge='br-int'/><model type='virtio'/>
    <virtualport type='openvswitch'><parameters interfaceid='$port'/></virtualport></interface>"
join_cluster
share site.A.manager.kind=pacemaker a1
share mapping.B.bridges.br-int=br-dr a1 b1
pacemaker_up a1
pacemaker_vm a1 db
settle

is_given_up() { expect_output INFINITY on a1 crm_failcount -G -r db; }

site_returns() { # BYTE
    local launched
    launched=$(starts a1 db)
    is_plugged b1 "$(attribute b1 db //interface/target/@dev)" br-dr
    mark b1 db "$1"
    boot_equipped a1
    switch_up a1
    pacemaker_up a1
    eventually is_given_up
    expect_starts a1 db "$launched"
    await_cluster
}

# The manual's steps.
give_back() { # BYTE
    local run
    on a1 crm_attribute -n maintenance-mode -v true
    await_contact
    lifeboat_at b1 restore --yes
    eventually is_transient a1 db
    has_switch_port a1 $port
    run=$(virsh_at a1 domid db)
    on a1 crm_resource --refresh -r db
    on a1 crm_resource --wait
    on a1 crm_attribute -n maintenance-mode -v false
    on a1 crm_resource --wait
    eventually expect_output 'Started a1' on a1 crm_mon -1
    expect_equal "the domain's ID" "$(virsh_at a1 domid db)" "$run"
    on a1 crm_resource --restart -r db
    expect_only_at a1 db running
    guest_has_mark a1 db "$1"
    settle
}

echo "== an evacuation of which Pacemaker is not told"
evacuate_all
eventually is_given_up
expect_only_at b1 db running
blackout a1
site_returns 1
give_back 1

echo "== a sudden loss"
protect_once a1 B db
lose b1 a1
recover_at b1 --from A
guest_has_mark b1 db 1
site_returns 2
give_back 2
