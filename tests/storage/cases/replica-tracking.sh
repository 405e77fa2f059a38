#!/bin/bash
# Rounds and evacuations read only what has changed: of a raw disk, of an image with an internal snapshot, and of a large
# image whose tables are all allocated.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/raw.raw" 64M 40
image a1 "$IMAGES/snap.qcow2" 64M 40
on a1 qemu-img snapshot -c old "$IMAGES/snap.qcow2"
on a1 qemu-img create -q -f qcow2 -o preallocation=metadata "$IMAGES/large.qcow2" 256G
declare -A files=([raw]=raw.raw [snap]=snap.qcow2 [large]=large.qcow2)
for vm in raw snap large; do boot a1 $vm --disk "$IMAGES/${files[$vm]},discard=unmap"; done
start_lifeboat
eventually is_current a1
lifeboat config set replication.ceiling=300Mbit/s
protect raw snap large --to B --every 1h

expect_small_round() { # HOST VM REPLICA_HOST BYTE
    local before
    mark "$1" "$2" "$4"
    before=$(read_mib "$1" "$2")
    protect "$2"
    expect_round '.compared == false'
    expect_below "MiB read for a round of $2" $(($(read_mib "$1" "$2") - before)) 8
    has_mark "$3" "$(replica_file "$3" "${files[$2]}")" "$4"
}
for vm in raw snap large; do expect_small_round a1 $vm b1 7; done

echo "== a trim, and a disk that is shrunk and grown again"
guest_io a1 raw 0 'discard -q 2M 2M'
virsh_at a1 'blockresize raw vda 32M; blockresize raw vda 64M'
expect_small_round a1 raw b1 8
expect_replica_equals a1 "$IMAGES/raw.raw" b1

echo "== a migration uses the bitmap, and the way back gets one"
# Only a full comparison would find this.
replica=$(replica_file b1 raw.raw)
on b1 touch -r "$replica" "$SHARED/time"
on b1 qemu-io -f raw -c 'write -q -P 3 20M 4k' "$replica"
on b1 touch -r "$SHARED/time" "$replica"
write_live a1 raw 5
lifeboat evacuate --from A --to B --vm raw --yes
eventually has_no_overlay b1 raw
has_write b1 "$IMAGES/raw.raw" 5
on b1 qemu-io -r -U -f raw -c 'read -q -P 3 20M 4k' "$IMAGES/raw.raw"
eventually replica_says raw '.[0].replica_host == "a1" and .[0].age_s != null'
lifeboat cancel "$(lifeboat report --json | jq -r .evacuation.id)"
expect_small_round b1 raw a1 9
has_write a1 "$(replica_file a1 raw.raw)" 5

echo "== unprotect removes the bitmaps"
lifeboat unprotect snap --yes
expect_no_output lifeboat- virsh_at a1 qemu-monitor-command snap query-named-block-nodes
