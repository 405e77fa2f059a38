#!/bin/bash
# A destination refuses what is outside its allow-list, however it comes, and a source reaches no more of libvirt than its migration.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
for host in a1 b1; do bridge $host admin; done
ALLOW='networks = []' join_cluster
edit_config b1 's/^enforce = true/enforce = false/'
elsewhere=/var/lib/libvirt/elsewhere
with_arguments=(--qemu-commandline=-no-user-config)

local_vm a1 arguments "${with_arguments[@]}"
boot a1 network --network bridge=admin
define a1 label --seclabel type=static,model=dac,relabel=no,label=+0:+0
define a1 device --filesystem "$SHARED,tag"
define a1 log --serial file,path=/etc/lifeboat/console
image a1 "$elsewhere/base.qcow2"
overlay a1 "$IMAGES/header.qcow2" "$elsewhere/base.qcow2"
define a1 header --disk "$IMAGES/header.qcow2"
# These two have nothing wrong in their persistent definitions.
for vm in saved snapshot; do local_vm a1 $vm "${with_arguments[@]}"; done
virsh_at a1 'managedsave saved; destroy snapshot; snapshot-create-as snapshot old'
for vm in saved snapshot; do virsh_at a1 dumpxml $vm --inactive | sed '/<\/\?qemu:/d' | virsh_at a1 define /dev/stdin; done
# Its policy claims the disk of a VM of the destination.
for host in a1 b1; do image $host "$IMAGES/mail.qcow2"; done
define b1 mail --disk "$IMAGES/mail.qcow2"
define a1 claim --disk "$IMAGES/mail.qcow2"
policy a1 claim "<policy><disk target='vda' storage='shared'/></policy>"

plan
expect_planned arguments b1
says a1 doctor '[.. | objects | select(.code == "unconfined" and .blocks != true)] | tostring | test("qemu:commandline") and test("enforce = true")'
protect_once a1 B arguments

edit_config b1 's/^enforce = false/enforce = true/'
printf '#!/bin/sh\ntouch /run/has-run\nexec qemu-system-x86_64 "$@"\n' | install /dev/stdin "$SHARED/wrapper"
define a1 emulator --boot "emulator=$SHARED/wrapper"
destination() { vms_at b1 && on b1 find "$IMAGES" /var/lib/libvirt/qemu/save /etc/lifeboat -type f ! -name '.lifeboat-probe-*' -exec sha256sum {} + | sort; }
before=$(destination)
plan
for vm in arguments network label device saved snapshot emulator; do expect_blocked $vm not-allowed; done
for vm in log header; do expect_blocked $vm path-not-allowed; done
expect_blocked claim file-in-use
expect_refusal seclabel:static lifeboat doctor
expect_refusal qemu:commandline lifeboat recover --test arguments
expect_refusal qemu:commandline lifeboat recover --replace --yes arguments
expect_exit 1 lifeboat evacuate --from A --to B --restart always --yes
lifeboat cancel
expect_equal "the destination" "$(destination)" "$before"
expect_exit 1 on b1 test -e /run/has-run
expect_starts a1 arguments 1
expect_only_at a1 arguments running

# Its data still gets there, and cannot be booted.
write_live a1 arguments 7
expect_refusal qemu:commandline lifeboat protect arguments --wait
expect_no_output RECOVERABLE echo "$(lifeboat plan --from A --to B || true)"
has_write b1 "$(replica_file b1 arguments.qcow2)" 7
expect_refusal qemu:commandline lifeboat recover --test arguments
expect_refusal 'cannot be shared' lifeboat config set confine.features=qemu:commandline
edit_config b1 's/^enforce = true/&\nfeatures = ["qemu:commandline"]/'
says a1 doctor '[.. | objects | select(.code == "no-way-back")] | tostring | test("on a1 .*qemu:commandline")'
lifeboat evacuate --from A --to B --vm arguments saved snapshot --yes
expect_only_at b1 arguments running
virsh_at b1 start saved

carrier=$(on b1 cat /run/lifeboat/carrier.pid)
expect_exit 1 on b1 grep -E '^(Uid|Gid|Groups):.*\b0\b|^CapPrm:.*[1-9a-f]' "/proc/$carrier/status"

# The carrier's socket at the source leads to the destination's libvirt.
local_vm a1 slow
write_noise a1 slow
eventually is_current a1
lab wan set --rate 2mbit
lifeboat evacuate --from A --to B --vm slow --yes --detach
eventually expect_state b1 slow paused
through=(on a1 timeout "$PATIENCE" virsh -c "qemu+unix:///system?socket=/run/lifeboat/moves/$(virsh_at a1 domuuid slow)-drv")
virsh_at a1 dumpxml label >"$WORK/label.xml"
expect_refusal 'no part of a migration' "${through[@]}" define "$WORK/label.xml"
expect_only_at a1 label 'shut off'
lab wan set --rate 400mbit
eventually expect_only_at b1 slow running

# A carrier without root can still measure the link.
thin_link 40mbit
