#!/bin/bash
# Replays Nova's libvirt calls for an instance with a local disk on a cached base image, a volume, a tap on a bridge and a
# routed tap. It shelters on a confined host that has no set-up, and returns to its own host as it was.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
vm=instance-1 nova=/var/lib/libvirt/nova
image a1 $nova/_base/image.qcow2
on a1 mkdir $nova/1
overlay a1 $nova/1/disk $nova/_base/image.qcow2
nbd_volume a2 32
for host in a1 a2; do bridge $host br-int; done
bridge b1 br-dr
bridge b1 br-routed
tap() { echo "<interface type='ethernet'><mac address='fa:16:3e:00:00:0$1'/><target dev='tap0000000$1-00'/><model type='virtio'/></interface>"; }
cat >"$SHARED/$vm.xml" <<XML
<domain type='qemu'><name>$vm</name><uuid>5afe0000-0000-4000-8000-000000000001</uuid><memory unit='MiB'>16</memory>
<metadata><n:instance xmlns:n='http://openstack.org/xmlns/libvirt/nova/1.1'><n:name>shop</n:name><n:ports>
<n:port uuid='00000002-0000-4000-8000-000000000001'><n:ip address='192.0.2.12'/></n:port></n:ports></n:instance></metadata>
<os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features>
<devices><controller type='usb' model='none'/><memballoon model='none'/>
<disk type='file' device='disk'><driver type='qcow2' cache='none'/><source file='$nova/1/disk'/><target dev='vda' bus='virtio'/></disk>
<disk type='network' device='disk'><driver type='raw' cache='none'/>$VOLUME_XML<target dev='vdb' bus='virtio'/></disk>
$(tap 1)$(tap 2)<serial type='pty'><log file='$nova/1/console.log' append='off'/></serial></devices></domain>
XML
hard_reboot() { redefine a1 $vm && on a1 ip link set tap00000001-00 master br-int; }
mark_both() { mark "$1" $vm "$2" && guest_io "$1" $vm 1 "write -q -P $2 8M 1M" flush; } # HOST BYTE
has_both() { guest_has_mark "$1" $vm "$2" 0 && guest_has_mark "$1" $vm "$2" 1; }        # HOST BYTE
join_cluster
load_hooks
hard_reboot
eventually says a1 vms '.[0].manager_name == "shop"'

echo "== its policy outlasts a hard reboot, and it has its manager's name"
lifeboat policy shop --migrate never --priority 77
hard_reboot
eventually expect_output 'migrate="never"' virsh_at a1 dumpxml $vm
lifeboat policy shop --migrate auto
eventually expect_output shop lifeboat_at b1 vms
eventually says b1 vms '.[0].manager_name == "shop"'

echo "== it does not start while the record of its overlays is unreadable"
record=$(host_path a1 "/var/lib/lifeboat/protected/$(virsh_at a1 domuuid $vm).json")
echo '{"name":' | install -D /dev/stdin "$record"
expect_refusal 'may be in a temporary overlay' redefine a1 $vm
rm "$record"
hard_reboot

echo "== set-up"
plan
expect_blocked $vm port-unmapped
expect_output manager.kind=nova cat "$WORK/plan.json"
share site.A.manager.kind=nova a1 a2
share mapping.B.bridges.br-int=br-dr a1 b1
share mapping.B.ports.192.0.2.0/24=br-routed a1 b1
printf '[routes]\ncommand = ["%s"]\nprefixes = ["192.0.2.0/24"]\n' "$PROJECT/node/packaging/route-hook" >>"$(config b1)"
edit_config b1 ''
share site.B.manager.kind=pacemaker b1
eventually expect_refusal destination-managed lifeboat doctor --from A --to B
lifeboat_at b1 config unset site.B.manager.kind
is_ready_to_leave() { plan && expect_planned $vm b1; }
eventually is_ready_to_leave
expect_output 'security groups' cat "$WORK/plan.json"
for code in storage-at-risk no-way-back; do expect_no_output $code cat "$WORK/plan.json"; done

echo "== it shelters"
mark_both a1 1
lifeboat evacuate --from A --to B --vm 'sh*' --yes
has_both b1 1
is_plugged b1 tap00000001-00 br-dr
is_plugged b1 tap00000002-00 br-routed
eventually expect_output '192.0.2.12 dev br-routed' on b1 ip route
expect_no_output nbd virsh_at b1 dumpxml $vm
await_rest b1 $vm
for host in a1 a2; do expect_manager_refused $host $vm 'b1 has it'; done

echo "== both sites lose power"
mark_both b1 2
eventually expect_output 'Autostart:      enable' virsh_at b1 dominfo $vm
blackout a1 a2 b1
lab power-on b1
bridge b1 br-dr
bridge b1 br-routed
hold b1 inventory
start_daemon b1
# The hook holds it until the daemon has listed the VMs, and `owners` says so.
await_held b1 inventory
eventually owned_by b1 $vm b1
is_fenced b1 $vm .
release b1 inventory
# libvirt may have tried before the bridges existed.
await_release b1 $vm
start_unless_running b1 $vm
has_both b1 2
for host in a1 a2; do lab power-on $host && bridge $host br-int; done
expect_manager_refused a1 $vm 'lifeboat'
start_daemon a2
eventually expect_output home-only lifeboat_at b1 plan --from B --to A
start_daemon a1
await_cluster
eventually expect_output storage-unreachable lifeboat_at b1 restore --dry-run
serve_volume a2

echo "== it returns"
eventually expect_no_output storage-unreachable lifeboat_at b1 restore --dry-run
lifeboat_at b1 restore --yes
eventually is_on_volume a1 $vm vdb
is_plugged a1 tap00000001-00 br-int
expect_no_output master on a1 ip link show tap00000002-00
expect_output "$nova/1/console.log" virsh_at a1 dumpxml $vm
expect_output 'Autostart:      disable' virsh_at a1 dominfo $vm
hard_reboot
has_both a1 2
eventually has_priority a1 $vm 77

echo "== its manager moves it cold, while it is protected"
protect_once a1 B $vm
virsh_at a1 destroy $vm
on a1 tar -c --format=posix -C /var/lib/libvirt nova | on a2 tar -x -C /var/lib/libvirt
redefine a2 $vm
virsh_at a1 undefine $vm
eventually has_priority a2 $vm 77
eventually says a2 replicas '.replicas[0].host == "a2"'
