#!/bin/bash
# A guest's page cache comes from the disk that its migration has just copied, although the destination's cache is far smaller.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
for file in "$IMAGES"/{plain.raw,sparse.qcow2}; do
    image a1 "$file" 66M 64
    vm=$(basename "${file%.*}")
    service_vm a1 "$vm" counter 192 "$file" CACHE=1
    eventually commits a1 "$vm"
done
configure 100
printf '\n[deduplication]\ncache = "2MiB"\n' >>"$(config b1)"
lab wan set --rate 100mbit
start_lifeboat
eventually is_current a1
for vm in plain sparse; do
    lifeboat evacuate --from A --to B --vm $vm --yes
    says a1 report '.savings.total.deduplicated_bytes / 1048576 > 40'
    expect_live b1 $vm
done
