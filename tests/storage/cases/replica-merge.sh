#!/bin/bash
# libvirtd, the daemon or QEMU dies while a guest leaves an overlay. No write is lost, and no guest stays paused.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
disk=$IMAGES/db.qcow2
top=$disk.lifeboat-overlay.qcow2
live_state=$(host_path a1 /run/libvirt/qemu/db.xml)
definition=$(host_path a1 /etc/libvirt/qemu/db.xml)
image a1 "$disk"
boot_guest a1 db 1 --disk "$disk"
original=$(chains a1 db)
start_lifeboat
eventually is_current a1
protect db --to B --every 1h

# Leaves the daemon stopped, and the guest on an overlay that it has written to.
add_overlay() {
    lab kill a1 lifeboat KILL
    virsh_at a1 snapshot-create-as db --disk-only --no-metadata --diskspec "vda,file=$top"
    write_live a1 db 1
    sleep 2
}

is_storing_definition() {
    on a1 find "/proc/$(<"$(host_path a1 /spawn/libvirtd.pid)")/fd" -lname /etc/libvirt/qemu/db.xml.new | grep .
}

# Starts the daemon, and kills libvirtd after QEMU's switch. A full pipe keeps it from storing the definition.
crash_in_switch() {
    mkfifo "$definition.new"
    exec 3<>"$definition.new"
    dd if=/dev/zero of="$definition.new" bs=4k count=1024 oflag=nonblock 2>/dev/null || true
    start_daemon a1 3>&-
    eventually is_storing_definition
    lab libvirtd a1 kill
    exec 3>&-
    rm "$definition.new"
    grep -qF "$top" "$definition"
}

# A migration switches off autostart first.
is_migrating() { expect_nothing virsh_at a1 list --autostart --name; }

expect_merged() { # BOOTS [STATE]
    eventually has_chains a1 db "$original"
    eventually expect_only_at a1 db "${2:-running}"
    [[ ${2:-} ]] || expect_guest_well db "$1"
}

echo "== libvirtd dies, and the VM boots again on the overlay"
add_overlay
crash_in_switch
lab kill a1 lifeboat KILL
sleep 3
on a1 kill -KILL "$(<"${live_state%.xml}.pid")"
lab libvirtd a1 start
eventually expect_state a1 db 'shut off'
virsh_at a1 start db
expect_guest_well db 2
start_daemon a1
expect_merged 2

echo "== libvirtd dies, and the guest continues"
add_overlay
crash_in_switch
lab libvirtd a1 start
expect_merged 2

echo "== a guest that the operator has paused stays paused"
add_overlay
virsh_at a1 suspend db
crash_in_switch
lab libvirtd a1 start
expect_merged 2 paused
await_contact
protect db
expect_only_at a1 db paused
virsh_at a1 resume db

echo "== the daemon dies too, on an overlay that libvirt did not know of"
cp "$live_state" "$WORK/live-state"
add_overlay
lab libvirtd a1 kill
cp "$WORK/live-state" "$live_state"
lab libvirtd a1 start
crash_in_switch
lab kill a1 lifeboat KILL
lab libvirtd a1 start
expect_only_at a1 db paused
start_daemon a1
expect_merged 2

echo "== libvirt forgets that QEMU has switched"
add_overlay
virsh_at a1 blockcommit db vda --active --shallow --wait
cp "$live_state" "$WORK/live-state"
crash_in_switch
cp "$WORK/live-state" "$live_state"
lab libvirtd a1 start
eventually expect_only_at a1 db running
expect_guest_well db 2
# libvirt itself refuses further block jobs on this QEMU process.
expect_exit 1 virsh_at a1 blockcommit db vda --active --shallow
eventually is_ready a1
expect_exit 1 lifeboat protect db --wait
plan
expect_planned db b1
virsh_at a1 managedsave db
virsh_at a1 start db
expect_merged 2

echo "== a migration waits for the merge, and does not take its pause for the operator's"
await_contact
protect db
virsh_at a1 autostart db
add_overlay
virsh_at a1 blockcommit db vda --active --shallow --bandwidth 1 --bytes
start_daemon a1
eventually is_ready a1
plan
expect_planned db b1
start_evacuation
eventually is_migrating
virsh_at a1 blockjob db vda --bandwidth 0
evacuate 0
expect_json report '[.arrived[].attempts] == [1]'
eventually has_chains b1 db "$original"
eventually expect_only_at b1 db running
expect_guest_well db 2
