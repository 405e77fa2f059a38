#!/bin/bash
# The round trips of a volume, on real Ceph with authentication, which loses power with its site. Neither its key nor its
# libraries are at the safe site. A move within the site copies nothing.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/volume-trips.sh"
. "$(dirname "$0")/../lib/managers.sh"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'
HOME_HOSTS=(a1 a2) VOLUME_MIB=512 VOLUME=rbd:vms/db
for host in a1 a2; do equip $host; done
ceph_up a1
for host in a1 a2; do ceph_secret $host; done
image a1 "$WORK/data.raw" "${VOLUME_MIB}M" $((VOLUME_MIB - 1))
on a1 rbd import --no-progress "$WORK/data.raw" vms/db
rm "$WORK/data.raw"
VOLUME_XML="<auth username='vms'><secret type='ceph' uuid='$CEPH_ID'/></auth><source protocol='rbd' name='vms/db'><host name='a1' port='6789'/></source>"
volume_xml db
site_up() {
    for host in a1 a2; do boot_equipped $host; done
    ceph_up a1
}
is_kept() { on a1 qemu-io -r -f raw -c "read -q -P $1 10M 1M" "$VOLUME@$(on a1 rbd snap ls vms/db --format json | jq -er '.[0].name')"; }
join_cluster
load_hooks
settle
share site.A.storage.evacuate=pool:vms a1 a2
virsh_at a1 create "$SHARED/db.xml"
# So a host that misses the evacuation holds the VM after a boot.
eventually owned_by a2 db a1
evacuate_and_return
expect_nothing on a1 rbd snap ls vms/db
recover_and_return
lacks_secret b1 "$CEPH_KEY"

echo "== within the site"
lifeboat evacuate --from a1 --to A --yes
expect_output rbd virsh_at a2 dumpxml db
# The first round on the new host has a scratch file while it runs.
lifeboat_at a2 protect db --wait
expect_nothing on a2 find "$IMAGES" -name '*.raw*'
guest_has_mark a2 db 4
