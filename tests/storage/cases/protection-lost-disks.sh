#!/bin/bash
# The last copy is kept of a disk that was deleted and detached, blanked in place, or put on a new base image.
# Deleting a snapshot keeps none.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
image a1 "$IMAGES/base.qcow2"
on a1 qemu-io -c 'write -q -P 7 4M 1M' "$IMAGES/base.qcow2"
overlay a1 "$IMAGES/clone.qcow2" "$IMAGES/base.qcow2"
define a1 clone --disk "$IMAGES/clone.qcow2"
for vm in detached blanked committed; do
    local_vm a1 $vm
    write_live a1 $vm 7
done
virsh_at a1 snapshot-create-as committed top --disk-only --no-metadata
start_lifeboat
eventually is_current a1
protect detached blanked committed clone --to B --every 1h

virsh_at a1 'destroy detached; destroy blanked; detach-disk detached vda --config; blockcommit committed vda --active --pivot'
on a1 rm "$IMAGES"/{detached.qcow2,base.qcow2,committed.top}
for name in blanked base new; do on a1 qemu-img create -q -f qcow2 "$IMAGES/$name.qcow2" 32M; done
virsh_at a1 attach-disk detached "$IMAGES/new.qcow2" vda --subdriver qcow2 --config
for vm in detached blanked clone; do expect_exit 2 lifeboat unprotect $vm; done
protect detached blanked committed clone
for vm in detached blanked clone; do expect_write_kept b1 $vm 7; done
expect_equal "copies of the snapshot" "$(on b1 find "$IMAGES" -name 'committed.top*kept*')" ''

echo "== an overlay on the disk that a VM has left does not stop its rounds"
lifeboat evacuate --from A --to B --vm committed --yes
eventually has_no_overlay b1 committed
lifeboat_at b1 protect committed --wait
image a1 "$IMAGES/committed.qcow2"
overlay a1 "$IMAGES/orphan.qcow2" "$IMAGES/committed.qcow2"
orphan=$(contents a1 "$IMAGES/orphan.qcow2")
expect_protected b1 committed a1 8
expect_equal "the overlay" "$(contents a1 "$IMAGES/orphan.qcow2")" "$orphan"

echo "== a recovery leaves that overlay its base"
lose a1 b1
recover_at a1 committed --from B || true
expect_json recover '.vms[0].codes == ["file-in-use"]'
expect_equal "the overlay" "$(contents a1 "$IMAGES/orphan.qcow2")" "$orphan"

echo "== also if the overlay seems outdated"
on a1 touch "$IMAGES/committed.qcow2"
recover_at a1 committed --from B
expect_runs_with a1 committed 8
expect_equal "the overlay" "$(contents a1 "$IMAGES/orphan.qcow2")" "$orphan"
