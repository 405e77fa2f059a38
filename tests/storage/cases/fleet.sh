#!/bin/bash
# A mixed fleet leaves two hosts while the initiator is killed. Every VM then exists once, in the state it
# had, with the same disks, and cold-boots. Every VM runs the lab's guest, which verifies its disks and TPM.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1,b2
export ALLOW='features = ["disk:network"]'

# A cloud image with its cloud-init ISO, in a directory of its own, with a console on its host's address.
cloud() { # HOST VM
    on "$1" install -d -o libvirt-qemu "$IMAGES/$2"
    overlay "$1" "$IMAGES/$2/disk.qcow2" "$IMAGES/cloud-base.qcow2"
    seed_iso "$1" "$IMAGES/$2/seed.iso"
    boot_guest "$1" "$2" 1 --disk "$IMAGES/$2/disk.qcow2" --disk "$IMAGES/$2/seed.iso,device=cdrom" \
        --graphics "vnc,listen=$(address "$1")" --video vga
}

# A volume, a sparse raw image and a shared image, with a kernel that only its host has.
mixed() { # HOST VM
    image "$1" "$IMAGES/$2.qcow2"
    image "$1" "$IMAGES/$2.raw" 256M
    image "$1" "$SHARED/$2.qcow2"
    on "$1" install -D -t "/var/lib/libvirt/boot/$2" "$GUEST"/{vmlinuz,initrd}
    GUEST=/var/lib/libvirt/boot/$2 boot_guest "$1" "$2" 3 \
        --disk "source.pool=default,source.volume=$2.qcow2,driver.type=qcow2" \
        --disk "$IMAGES/$2.raw,format=raw" --disk "$SHARED/$2.qcow2,cache=none"
}

uefi() { # HOST VM
    image "$1" "$IMAGES/$2.qcow2"
    MEMORY=256 boot_guest "$1" "$2" 1 --disk "$IMAGES/$2.qcow2" --tpm emulator,model=tpm-crb,version=2.0 \
        --boot uefi,firmware.feature0.name=secure-boot,firmware.feature0.enabled=no
}

tpm_state() { host_path "$1" "/var/lib/libvirt/swtpm/$2/tpm2/tpm2-00.permall"; }
nvram() { host_path "$1" "/var/lib/libvirt/qemu/nvram/$2_VARS.fd"; }
has_arrivals() { lifeboat_at b1 report --json | jq -e '.arrived != []'; }
is_empty() { expect_equal "VMs at $1" "$(vms_at "$1")" ''; }

image a1 "$IMAGES/cloud-base.qcow2" 64M 16
cp "$(host_path a1 "$IMAGES/cloud-base.qcow2")" "$(host_path a2 "$IMAGES")"
declare -A source=()
for kind in cloud mixed uefi; do
    for condition in off paused running; do
        vm=$kind-$condition host=a$((${#source[@]} % 2 + 1))
        source[$vm]=$host
        $kind "$host" "$vm"
        case $condition in
            off) virsh_at "$host" destroy "$vm" ;;
            paused) virsh_at "$host" suspend "$vm" ;;
        esac
    done
done

# A managed save, with an external snapshot and a network disk.
source[saved]=a2
image a2 "$IMAGES/saved.qcow2"
image a2 "$WORK/network.raw"
boot_guest a2 saved 2 --disk "$IMAGES/saved.qcow2" --disk "$(nbd_disk b2 "$WORK/network.raw")"
virsh_at a2 snapshot-create-as saved first --disk-only --diskspec vdb,snapshot=no
virsh_at a2 managedsave saved

start_lifeboat
remember a1
remember a2
plan
expect_json plan "[.vms[] | select(.to != null)] | length == ${#source[@]}"
for host in "${HOSTS[@]}"; do install_gate "$host"; done
expect_exit 0 lifeboat doctor

# One VM of each host cannot leave before the initiator is killed.
lifeboat policy cloud-running mixed-running --migrate never
start_evacuation
eventually has_arrivals
lab kill a1 lifeboat KILL
policy a1 cloud-running '<policy/>'
policy a2 mixed-running '<policy/>'
# The other host finishes without the initiator. The initiator's own VMs need its daemon back.
eventually is_empty a2
start_daemon a1
eventually is_empty a1
expect_exit 0 lifeboat_at b1 report --follow

for vm in "${!source[@]}"; do
    host=$(copies "$vm" | cut -d' ' -f1)
    eventually expect_only_at "$host" "$vm" "$(<"$WORK/before/$vm/state")"
    if [[ $vm == *-running ]]; then expect_same_disks "$host" "$vm" 1M; else expect_same_disks "$host" "$vm"; fi
    case $vm in
        mixed-*) expect_below "MiB allocated for $vm.raw" "$(on "$host" du -m "$IMAGES/$vm.raw" | cut -f1)" 16 ;;
        uefi-*) test -s "$(tpm_state "${source[$vm]}" "$(virsh_at "$host" domuuid "$vm")")" ;;
        saved) expect_output first virsh_at "$host" snapshot-list saved --name ;;
    esac

    # A guest that was not shut off continues in its first boot.
    case $vm in
        *-paused) virsh_at "$host" resume "$vm" ;;
        saved) virsh_at "$host" start "$vm" ;;
    esac
    if [[ $vm != *-off ]]; then
        expect_guest_well "$vm" 1
        virsh_at "$host" destroy "$vm"
    fi
    [[ $vm != uefi-* ]] || cmp "$(nvram "${source[$vm]}" "$vm")" "$(nvram "$host" "$vm")"

    virsh_at "$host" start "$vm"
    expect_guest_well "$vm" 2
    [[ $vm != uefi-* ]] || expect_equal "boots of $vm with a TPM" "$(lab console "$vm" | grep -c ': TPM ')" 2
    virsh_at "$host" destroy "$vm"
    echo "ok: $vm arrived at $host and cold-boots"
done
