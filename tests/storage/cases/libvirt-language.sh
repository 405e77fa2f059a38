#!/bin/bash
# libvirt's errors are in French. A protected VM gets a second disk, which lacks the first one's bitmap.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
VERSIONS=a1=trixie LANGUAGES=a1=fr_FR lab_up A=a1 B=b1
load_hooks
expect_refusal introuvable virsh_at a1 pool-info none
known_disk a1 db qcow2
known_disk a1 logs qcow2
boot a1 db --disk "$IMAGES/db.qcow2"
start_lifeboat
protect_once a1 B db
virsh_at a1 attach-disk db "$IMAGES/logs.qcow2" vdb --subdriver qcow2 --persistent
for _ in 1 2 3; do
    change a1 db
    protect db
    replica_is_current b1 db
done
lifeboat unprotect db --yes
expect_no_output lifeboat- virsh_at a1 qemu-monitor-command db '{"execute":"query-named-block-nodes"}'
