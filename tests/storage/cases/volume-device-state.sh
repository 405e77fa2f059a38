#!/bin/bash
# A protected VM on a volume has a TPM and firmware variables. A neighbour recovers it with both, from its replica.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'
nbd_volume a2 16
define a1 db --memory 96 --boot uefi --tpm emulator,model=tpm-crb,version=2.0 \
    --disk source.protocol=nbd,source.name=data,source.host.name=a2,source.host.port=10809,driver.type=raw,cache=none
# The state is made by the first start. While the VM is off, no guest changes it.
virsh_at a1 'start db --paused; destroy db'
on a1 sh -c 'printf lifeboat | dd of=/var/lib/libvirt/qemu/nvram/db_VARS.fd bs=1 seek=100000 conv=notrunc status=none'
state_at() { on "$1" find /var/lib/libvirt/{swtpm,qemu/nvram} -type f ! -name '.*' -printf '%u %m ' -exec sha256sum {} \; | sort; } # HOST
before=$(state_at a1)
expect_output permall echo "$before"
join_cluster
share site.A.storage.evacuate=all a1 a2 b1
protect_once a1 B db
eventually grep site_of_replica "$(host_path a2 /var/lib/lifeboat/kept/a1/index.json)"

lose a2 a1
eventually misses b1 a1
recover_at b1 --from a1
expect_no_output state-lost cat "$WORK/recover.json"
expect_only_at a2 db 'shut off'
expect_equal "device state" "$(state_at a2)" "$before"
virsh_at a2 start db
