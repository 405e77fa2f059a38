#!/bin/bash
# A guest's page cache comes from its replica, its base image or its shared disk, unless it has opted out.
. "$(dirname "$0")/../lib/case.sh"
NFS=yes lab_up A=a1 B=b1
load_hooks
for file in "$IMAGES"/{replica,private,base}.qcow2 "$SHARED/shared.qcow2"; do image a1 "$file" 66M 64; done
overlay a1 "$IMAGES/clone.qcow2" "$IMAGES/base.qcow2"
for file in "$IMAGES"/{replica,private,clone}.qcow2 "$SHARED/shared.qcow2"; do
    vm=$(basename "$file" .qcow2)
    service_vm a1 "$vm" counter 192 "$file" CACHE=1
    eventually commits a1 "$vm"
done
configure
export LIFEBOAT_LOG=info,lifeboat_carrier::disk_pages=debug
start_lifeboat
eventually is_current a1
lifeboat policy private --deduplicate no
protect_once a1 B replica private clone
is_indexed() { grep "indexed.*inode=$(on b1 stat -c %i "$1")" "$(host_path b1 /run/lifeboat/carrier.log)"; }
eventually is_indexed "$(replica_file b1 replica.qcow2)"
eventually is_indexed "$IMAGES/base.qcow2"
thin_link 100mbit

declare -A mib
for vm in private replica clone shared; do
    before=$(sent_mib)
    lifeboat evacuate --from A --to B --vm $vm --yes
    mib[$vm]=$(($(sent_mib) - before))
    echo "$vm has sent ${mib[$vm]} MiB"
    expect_live b1 $vm
done
for vm in replica clone shared; do expect_below "MiB sent of $vm" "${mib[$vm]}" $((mib[private] / 2)); done
