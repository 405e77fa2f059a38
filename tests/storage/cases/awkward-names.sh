#!/bin/bash
# A VM's name is only a name. VMs with awkward ones are tracked, tested, evacuated and recovered like any other,
# and the commands that Lifeboat suggests for them work when they are pasted into a shell.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
# The last is as long in bytes as libvirt's own sockets allow. Its raw disk is tracked through a socket of Lifeboat's.
# shellcheck disable=SC2016 # No shell may expand it.
NAMES=('<R&D> "Bob'\''s"' '-rf $(x), a=b;*' 'データベースサーバーのバックアップ用の複製')
DISKS=("$IMAGES/R&D, a=b.qcow2" "$IMAGES/-rf.qcow2" "$IMAGES/データ.raw")

replica_of() { lifeboat_at "$1" replicas --json | jq -ce --arg vm "$2" '.replicas[] | select(.name == $vm)'; } # AT VM
has_point() { replica_of "$@" | jq -e '.age_s != null'; }                                                      # AT VM
advice() { # VM: the command with which `doctor` says to protect it
    { lifeboat doctor --json || true; } | jq -er --arg vm "$1" '.survival.vms[] | select(.name == $vm) | .site_loss |
        .. | strings | capture("`(?<it>lifeboat protect [^`]*)`").it'
}
expect_writes() { # HOST BYTE
    local index
    for index in "${!NAMES[@]}"; do
        eventually expect_only_at "$1" "${NAMES[index]}" running
        guest_io "$1" "${NAMES[index]}" 0 "read -q -P $2 4M 1M"
    done
}
escaped() { jq -rn --arg text "$1" '$text | @html'; } # TEXT: for XML
write_all() { for vm in "${NAMES[@]}"; do write_live "$1" "$vm" "$2"; done; } # HOST BYTE

for index in "${!NAMES[@]}"; do
    image a1 "${DISKS[index]}"
    virsh_at a1 define /dev/stdin <<XML
<domain type='qemu'><name>$(escaped "${NAMES[index]}")</name><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os><devices><controller type='usb' model='none'/>
<disk type='file' device='disk'><driver type='${DISKS[index]##*.}'/><source file='$(escaped "${DISKS[index]}")'/>
<target dev='vda' bus='virtio'/></disk></devices></domain>
XML
    virsh_at a1 start --domain "${NAMES[index]}"
done
start_lifeboat

echo "== the suggested command protects each VM"
for vm in "${NAMES[@]}"; do
    eventually advice "$vm"
    command=$(<"$WORK/polled")
    (cd "$WORK" && eval "${command/--to SITE/--to B --every 1h}")
    eventually has_point a1 "$vm"
done

echo "== rounds read only what has changed"
write_all a1 1
for vm in "${NAMES[@]}"; do
    lifeboat protect --wait --json -- "$vm" >"$WORK/protect.json"
    expect_json protect '.replicas | length == 1'
    expect_round '.compared == false'
done

echo "== an export, an evacuation and a recovery"
for vm in "${NAMES[@]}"; do
    file=$(lifeboat_at b1 export --json -- "$vm" | jq -er '.files[0]')
    has_write b1 "$file" 1
    on b1 rm "$file"
done
write_all a1 2
lifeboat evacuate --from A --to B --yes
expect_writes b1 2
write_all b1 3
for vm in "${NAMES[@]}"; do
    eventually lifeboat_at b1 protect --wait -- "$vm"
done
lifeboat cancel "$(lifeboat report --json | jq -r .evacuation.id)"
lose a1 b1
recover_at a1 --from B
expect_writes a1 3
