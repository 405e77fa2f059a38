#!/bin/bash
# A host boots without the other site. It holds only what that site could recover. When the link returns, it replays the
# refused starts, except that of a VM which runs elsewhere by then.
. "$(dirname "$0")/../lib/case.sh"
losetup --find >/dev/null || skip "this machine has no loop devices"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'

# The script of libvirt-guests.service, with upstream's defaults.
libvirt_guests() { # start|stop
    printf 'URIS=qemu:///system\nON_BOOT=start\nON_SHUTDOWN=suspend\n' >"$WORK/libvirt-guests"
    on a1 mount --bind "$WORK/libvirt-guests" /etc/default/libvirt-guests
    on a1 mkdir -p /run/lock
    on a1 /usr/lib/libvirt/libvirt-guests.sh "$1"
}

# An orderly shutdown saves the guests and unmounts the file systems.
shut_down() {
    libvirt_guests stop
    lab settle a1
    lab power-cut a1
}

truncate -s 16M "$WORK/volume"
loop=$(losetup --find --show "$WORK/volume")
# Detaching an open device takes effect at its last close, however this case ends.
exec {held}<"$loop"
losetup --detach "$loop"
read -r major minor < <(stat -Lc '%Hr %Lr' "/dev/fd/$held")
on a1 mknod "$IMAGES/volume" b "$major" "$minor"
boot a1 lvm --disk "type=block,source.dev=$IMAGES/volume,driver.type=raw,cache=none"
local_vm a1 saved
virsh_at a1 'autostart lvm; autostart saved --disable'
image a2 "$IMAGES/san.raw"
boot a1 netdisk --disk "$(nbd_disk a2 "$IMAGES/san.raw")"
virsh_at a1 dumpxml netdisk --inactive >"$WORK/netdisk.xml"
join_cluster
protect_once a1 B saved
eventually keeps_definition b1 lvm a1
eventually has_standby a1 netdisk b1
says a1 doctor '[.ownership.held_after_boot[].name] == ["netdisk", "saved"]'

stop_daemon a1
virsh_at a1 'destroy netdisk; destroy lvm'
shut_down

echo "== with the link up, the hook needs no daemon"
lab power-on a1
eventually expect_state a1 lvm running
libvirt_guests start
eventually expect_output 'running (restored)' virsh_at a1 domstate saved --reason
virsh_at a1 destroy lvm
shut_down

echo "== with the link down, recoverable VMs are held"
lab wan cut
lab power-on a1
eventually expect_state a1 lvm running
# systemd skips ExecStop, which saves the guests, if the start of a unit has failed.
libvirt_guests start || grep -x "SuccessExitStatus=$?" "$lib/../../../node/packaging/libvirt-guests.conf"
start_daemon a1
eventually is_fenced a1 netdisk held
expect_start_refused a1 netdisk
expect_state a1 saved 'shut off'
virsh_at a2 "define $WORK/netdisk.xml; start netdisk"
eventually says a1 vms 'any(.[]; .name == "netdisk" and .host == "a2" and .run_state == "running")'

lab wan heal
eventually expect_output 'running (restored)' virsh_at a1 domstate saved --reason
await_cluster
eventually is_fenced a1 netdisk a2
expect_start_refused a1 netdisk
expect_exit 1 lifeboat unfence netdisk --yes
expect_starts a1 netdisk 1
expect_state a2 netdisk running
