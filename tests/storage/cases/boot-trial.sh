#!/bin/bash
# The replica's host has libvirt 9.0, and proves with it which VMs it can start.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
. "$(dirname "$0")/../lib/survival.sh"
VERSIONS=b1=bookworm lab_up A=a1 B=b1
load_hooks
trials() { cat "$(host_path b1 /var/log/libvirt/qemu)"/lifeboat-trial-*.log | grep -c 'starting up'; }
has_problem() { replica_says "$1" "any(.problem // \"\" | test(\"$2\"))"; } # VM PATTERN
has_no_problem() { replica_says "$1" 'all(.problem == null)'; }              # VM
# libvirt 9.0 does not know this watchdog. A later one adds it to every q35 machine, with the action `reset`.
own_watchdog() { virsh_at a1 dumpxml "$1" --inactive | sed "/<watchdog/s/reset/poweroff/" | virsh_at a1 define /dev/stdin; }
machine=$(common_machine q35)
for vm in db web odd; do local_vm a1 $vm --machine "$machine"; done
local_vm a1 loud --machine "$machine" --sound ich9
own_watchdog odd
local_vm a1 rich --machine "$machine" --memory 256,hotplugmemorymax=1024,hotplugmemoryslots=2 --iothreads 2 --vcpus 2,vcpus=2 \
    --cpu qemu64,numa.cell0.cpus=0,numa.cell0.memory=131072,numa.cell1.cpus=1,numa.cell1.memory=131072 \
    --memdev dimm,target.size=128,target.node=0 --cputune vcpupin0.vcpu=0,vcpupin0.cpuset=0 --metadata genid_enable=yes \
    --controller scsi,model=virtio-scsi,driver.iothread=1 --disk size=0.01,bus=scsi --disk size=0.01,bus=sata \
    --disk size=0.01,bus=usb,removable=on --disk device=cdrom,bus=sata --graphics vnc --video virtio --input tablet \
    --channel unix,target.type=virtio,target.name=org.example.0 --console pty,target.type=virtio --rng /dev/urandom \
    --serial pty --panic isa --iommu intel --sysinfo system.serial=7 --boot menu=on,useserial=on --network user,model=e1000e \
    --tpm emulator,model=tpm-crb,version=2.0
ALLOW='features = ["interface:user"]' start_lifeboat

echo "== VMs with the same hardware share a trial, which leaves nothing"
protect_once a1 B db web
expect_equal trials "$(trials)" 1
expect_nothing vms_at b1
expect_nothing on b1 find /var/lib/libvirt -name 'lifeboat-trial*'

echo "== a definition that libvirt refuses is reported before it is needed"
protect_once a1 B loud rich
expect_refusal itco protect_once a1 B odd
untested='warning recovers test-overdue'
eventually expect_fates a1 "db $untested" "loud $untested" "odd bad lost boot-failed" "rich $untested" "web $untested"
expect_refusal itco lifeboat_at b1 recover --from A odd --dry-run

echo "== after such a change, the earlier definition stays"
own_watchdog web
write_live a1 web 7
protect web
replica_says web '.[0] | .problem == null and (.warnings | tostring | test("itco") and test("definition-outdated"))'
eventually expect_output 'cannot start it' lifeboat plan --from A --to B --vm web

echo "== a migration that fails for that change leaves it too"
virsh_at a1 destroy web
eventually is_current a1
lifeboat evacuate --from A --to B --vm web --yes --detach
eventually expect_output itco lifeboat events
lifeboat cancel --abort
eventually virsh_at a1 start web
eventually protect web
replica_says web '.[0] | .problem == null and (.warnings | tostring | test("definition-outdated"))'

echo "== a change of QEMU is noticed without a round or a check, and leaves the replica alone"
before=$(on b1 stat -c '%z %U' "$(replica_file b1 loud.qcow2)")
# QEMU finds its modules by its own directory.
on b1 mount --bind /usr/bin/qemu-system-x86_64 /usr/bin/qemu-io
# shellcheck disable=SC2016 # The script expands them.
printf '#!/bin/sh\ncase "$*" in *intel-hda*) echo "no sound here" >&2; exit 1;; esac\nexec /usr/bin/qemu-io "$@"\n' |
    on b1 install /dev/stdin /var/lib/libvirt/qemu-mute
on b1 mount --bind /var/lib/libvirt/qemu-mute /usr/bin/qemu-system-x86_64
eventually has_problem loud 'no sound here'
has_no_problem db
on b1 umount -l /usr/bin/qemu-system-x86_64 /usr/bin/qemu-io
eventually has_no_problem loud
expect_equal "the replica's status" "$(on b1 stat -c '%z %U' "$(replica_file b1 loud.qcow2)")" "$before"

echo "== a host that starts no trial at all gives no verdict, and still recovers"
hook=$(host_path b1 /etc/libvirt/hooks/qemu.d/known-names)
# shellcheck disable=SC2016 # The hook expands them.
printf '#!/bin/sh\ncase $1 in lifeboat-trial*) echo "unknown VM" >&2; exit 1;; esac\n' | install /dev/stdin "$hook"
stop_daemon b1
start_daemon b1
await_cluster
eventually expect_output "cannot start even an empty VM" lifeboat_at b1 recover --from A db --dry-run
lose b1 a1
recover_at b1 --from A db web loud
expect_state b1 db running
expect_runs_with b1 web 7
