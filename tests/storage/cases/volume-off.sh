#!/bin/bash
# The volume of a shut-off VM is read once, and again only after a start or when an operator asks. A blank volume in its place
# does not wipe the last copy, and neither a forecast nor a round writes a copy of a CD-ROM image at the source.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1 B=b1
export ALLOW='features = ["disk:network"]'
nbd_volume a1 32 24
ISO=${VOLUME_FILE%/*}/iso.raw
image a1 "$ISO" 8M 7
serve_iso() {
    lab spawn a1 iso -- qemu-nbd --persistent --shared 16 --read-only -p 10810 -f raw -x iso "$ISO"
    eventually on a1 qemu-img info nbd://a1:10810/iso
}
serve_iso
volume_xml db "<disk type='network' device='cdrom'><source protocol='nbd' name='iso'><host name='a1' port='10810'/></source>
    <target dev='hdc' bus='ide'/></disk>"
virsh_at a1 define "$SHARED/db.xml"
load_hooks
join_cluster
share site.A.storage.evacuate=all a1 b1

served_mib() { on a1 cat "/proc/$(<"$(host_path a1 /spawn/nbd.pid)")/io" | awk '/^rchar/ { print int($2 / 1048576) }'; }
# Lets a number of intervals pass, in each of which the replica's host has learnt that its point is current.
await_intervals() { # COUNT
    eventually replica_says db "any(.age_s != null and .age_s < 5) and now > $((EPOCHSECONDS + 5 * $1))"
}
replica_has_mark() { has_mark b1 "$(on b1 find "$IMAGES" -name '.*-vda-*.lifeboat-replica-????????????')" "$1"; } # BYTE

echo "== a forecast and a round write nothing at the source"
plan
expect_planned db b1
protect db --to B --every 5s
expect_nothing on a1 find "$IMAGES" -type f ! -name '.lifeboat-probe*'
expect_equal "copy of the CD-ROM" "$(checksum b1 "$(on b1 find "$IMAGES" -name '*-hdc-*.raw')")" "$(checksum a1 "$ISO")"

echo "== it is not read again, even by a new daemon"
before=$(served_mib)
await_intervals 2
stop_daemon a1
start_daemon a1
await_intervals 2
expect_below "MiB read" $(($(served_mib) - before)) 8

echo "== a run that the daemon has not seen, and an edit that an operator reports"
stop_daemon a1
virsh_at a1 start db
mark a1 db 1
virsh_at a1 destroy db
start_daemon a1
eventually replica_has_mark 1
await_intervals 1
on a1 qemu-io -f raw -c 'write -q -P 2 8M 1M' "$VOLUME"
protect db
replica_has_mark 2
expect_nothing on b1 find "$IMAGES" -name '*.lifeboat-kept-*'

echo "== a run that a power cut ends at once"
settle
stop_daemon a1
virsh_at a1 start db
mark a1 db 5
blackout a1
lab power-on a1
serve_volume a1
serve_iso
start_daemon a1
eventually replica_has_mark 5

echo "== removing the setting drops no replica"
lifeboat config unset site.A.storage.evacuate
eventually expect_no_output 'evacuate' lifeboat config show
on a1 qemu-io -f raw -c 'write -q -P 4 8M 1M' "$VOLUME"
protect db
replica_has_mark 4
share site.A.storage.evacuate=all a1 b1

echo "== the volume is created again, blank and fully allocated"
data=$(contents a1 "$VOLUME")
lab kill a1 nbd KILL
on a1 dd if=/dev/zero of="$VOLUME_FILE" bs=1M count=32 status=none
serve_volume a1
eventually protect db
replica_has_mark 0
kept=$(on b1 find "$IMAGES" -name '*.lifeboat-kept-*')
expect_equal "the kept disk" "$(contents b1 "$kept")" "$data"
expect_output "$kept" echo "$(lifeboat_at b1 doctor 2>&1 || true)"

echo "== an evacuation compares the volume, whoever has written to it"
await_intervals 1
on a1 qemu-io -f raw -c 'write -q -P 3 8M 1M' "$VOLUME"
evacuate_all
virsh_at b1 start db
guest_has_mark b1 db 3

echo "== a setting that ends the replication of volumes says so"
lifeboat config set --dry-run --site A storage.survives=all 2>&1 | grep 'deletes the replicas'
