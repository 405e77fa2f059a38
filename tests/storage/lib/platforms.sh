# VMs with UEFI, a TPM and disks whose every byte is known, for hosts with other versions of libvirt and QEMU.

NVRAM=/var/lib/libvirt/qemu/nvram
# OVMF leaves this part of its variables' image alone.
MARK_OFFSET=262144

# The newest machine type of a family (q35 or i440fx) that both hosts have.
common_machine() { # FAMILY
    local host
    for host in a1 b1; do on "$host" qemu-system-x86_64 -machine help | grep -o "^pc-$1-[0-9.]*"; done | sort -V | uniq -d | tail -n 1
}

# Half of it is random. Its boot sector writes itself back and halts, so a guest with a BIOS leaves its memory as it is.
known_disk() { # HOST VM FORMAT [MIB]
    local model=$SHARED/$2.model
    head -c "$((${4:-32} / 2))M" /dev/urandom >"$model"
    truncate -s "${4:-32}M" "$model"
    printf '\x31\xc0\x8e\xc0\xbb\x00\x7c\xb8\x01\x03\xb9\x01\x00\xb6\x00\xcd\x13\xfa\xf4\xeb\xfd' | dd of="$model" conv=notrunc status=none
    printf '\x55\xaa' | dd of="$model" bs=1 seek=510 conv=notrunc status=none
    on "$1" qemu-img convert -f raw -O "$3" "$model" "$IMAGES/$2.$3"
}

# The guest writes new bytes, and zeroes others. The model gets the same.
change() { # HOST VM
    local command
    writes=$((${writes:-0} + 1))
    for command in "write -q -P $((writes % 255 + 1)) $((writes * 700 % 30000 + 1024))k 300k" \
        "write -q -z $((writes * 388 % 15000 + 1024))k 68k" flush; do
        guest_io "$1" "$2" 0 "$command"
        qemu-io -f raw -c "$command" "$SHARED/$2.model"
    done
}

equals_model() { on "$1" qemu-img compare -U -f raw "$SHARED/$2.model" "$3"; }                                 # HOST VM FILE
replica_is_current() { equals_model "$1" "$2" "$(replica_file "$1" "$2.*")"; }                                 # HOST VM
has_known_disk() { has_no_overlay "$@" && equals_model "$1" "$2" "$(active_disk "$1" "$2")"; }                 # HOST VM
write_mark() { echo "boot entry of $2" | on "$1" dd of="$3" bs=1 seek=$MARK_OFFSET conv=notrunc status=none; } # HOST VM FILE
has_variables() { on "$1" grep -qa "boot entry of $2" "${3:-$NVRAM/$2_VARS.fd}"; }                             # HOST VM [FILE]

# A shut-off VM whose variables, and whose TPM if it has one, cannot be mistaken for new ones.
uefi_vm() { # HOST NAME [options of virt-install]
    local -a defaults=()
    [[ $* == *--boot* ]] || defaults+=(--boot uefi)
    [[ $* == *--tpm* ]] || defaults+=(--tpm none)
    [[ $* == *--machine* ]] || defaults+=(--machine "$(common_machine q35)")
    define "$1" "$2" --memory 128 --disk "$IMAGES/$2.qcow2" "${defaults[@]}" "${@:3}"
    virsh_at "$1" "start $2 --paused; destroy $2"
    write_mark "$1" "$2" "$NVRAM/$2_VARS.fd"
}

# The beginning of the endorsement key that libvirt has had made for the TPM.
tpm_key() { # HOST VM
    on "$1" od -An -v -tx1 "/var/lib/libvirt/swtpm/$(virsh_at "$1" domuuid "$2")/tpm2/tpm2-00.permall" |
        tr -d ' \n' | grep -o '0282010100.\{64\}' | sed -n 1p
}

# Prints the emulator, the machine type and the firmware of a VM's next boot.
platform_of() { # HOST VM
    virsh_at "$1" dumpxml "$2" --inactive --xpath '//emulator/text() | //os/type/@machine | //loader/text() | //nvram/@template' | xargs
}
