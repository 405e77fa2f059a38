#!/bin/bash
# A test copy has its own NVRAM and TPM state, and no shared disk. A guest agent can be its check.
. "$(dirname "$0")/../lib/case.sh"
"$lib/../../lab/install-agent-guest" "$GUEST/agent"
NFS=yes lab_up A=a1 B=b1
mke2fs -q -t ext4 "$WORK/disk" 32M
on a1 cp "$WORK/disk" "$IMAGES/db.raw"
boot a1 db --memory 160 --controller usb,model=none --disk "$IMAGES/db.raw" \
    --boot "kernel=$GUEST/agent/vmlinuz,initrd=$GUEST/agent/initrd,kernel_args=console=ttyS0 quiet"
image a1 "$IMAGES/base.qcow2"
overlay a1 "$IMAGES/uefi.qcow2" "$IMAGES/base.qcow2"
image a1 "$SHARED/data.qcow2"
seed_iso a1 "$IMAGES/seed.iso"
boot a1 uefi --memory 128 --boot uefi --tpm emulator,model=tpm-crb,version=2.0 --graphics vnc \
    --disk "$IMAGES/uefi.qcow2" --disk "$SHARED/data.qcow2,cache=none" --disk "$IMAGES/seed.iso,device=cdrom"
start_lifeboat
eventually virsh_at a1 domtime db
eventually is_current a1
lifeboat policy db --ready agent
lifeboat policy uefi --ready-timeout 5s
protect_once a1 B db uefi

stored() {
    on b1 find /var/lib/{lifeboat,libvirt} -ignore_readdir_race -regextype egrep -regex '.*/(replicas|images|nvram|swtpm)/.*' \
        -type f -exec md5sum {} + | sort
}
before=$(stored)
expect_output lifeboat-replica echo "$before"
expect_exit 1 test_recovery --keep
expect_json test 'any(.vms[]; .name == "db" and .outcome == "passed" and .check == "agent")'
expect_json test 'any(.vms[].warnings[]; test("vdb"))'
expect_equal "disks of the copy" "$(virsh_at b1 domblklist lifeboat-test-uefi | awk '{ print $1 }' | xargs)" "vda sda"
expect_output tpm-crb virsh_at b1 dumpxml lifeboat-test-uefi
lifeboat recover --test --clean
has_no_test_copies b1
diff <(echo "$before") <(stored)

echo "== a recovery takes the place of a kept copy"
lifeboat recover --test db --keep
lose b1 a1
recover_at b1 --from A
has_no_test_copies b1
all_run_at b1 db uefi
