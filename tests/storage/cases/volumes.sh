#!/bin/bash
# A transient VM on a network disk of its site is protected, evacuated and recovered as a file, and returns to its volume
# as a transient VM. Only changes cross the link, and a write that only the volume has is kept.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/volume-trips.sh"
lab_up A=a1 B=b1
# The guest's memory and the daemons' own traffic are a large part of so small a volume.
HOME_HOSTS=(a1) VOLUME_MIB=128 SLACK_KIB=1024
nbd_volume a1 $VOLUME_MIB $((VOLUME_MIB - 1))
volume_xml db
site_up() { boot_host a1 && serve_volume a1; }
is_kept() { is_kept_in_file "$@"; }
join_cluster
load_hooks
share site.A.storage.evacuate=server:a1 a1
virsh_at a1 create "$SHARED/db.xml"
evacuate_and_return
recover_and_return

echo "== without a replica, by a restart"
lifeboat unprotect db --yes
# libvirt still has the definition from the VM's return, which lacks this disk.
image a1 "$IMAGES/extra.raw"
virsh_at a1 attach-disk db "$IMAGES/extra.raw" vdb --live
lifeboat policy db --restart always
start_evacuation
# The guest has no system that could obey the power button.
eventually expect_output 'Persistent:     yes' virsh_at a1 dominfo db
virsh_at a1 qemu-monitor-command db --hmp quit || true
eventually expect_only_at b1 db running
expect_output booted virsh_at b1 domstate db --reason
guest_has_mark b1 db 4
expect_output extra.raw virsh_at b1 domblklist db
mark b1 db 5
await_rest b1 db
lifeboat_at b1 policy db --restart never
lifeboat_at b1 restore --yes
expect_home_again 5

echo "== it leaves no definition behind, although libvirt stores one when the mirror ends"
lifeboat_at a1 evacuate --from A --to B --yes
has_no_stored_definition a1 db

echo "== an administrator's definition that libvirt has not loaded is kept"
await_rest b1 db
on a1 cp "$SHARED/db.xml" /etc/libvirt/qemu/db.xml
# Two runs of the upkeep.
sleep 8
on a1 test -e /etc/libvirt/qemu/db.xml
