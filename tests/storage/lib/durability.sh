# VMs with all that a boot needs, and the check that it has survived a power cut.

TPM="<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>"

# A running VM with autostart, a TPM, and a disk whose flushes QEMU ignores. Its disk has the mark 7.
precious_vm() { # HOST NAME
    tiny_vm "$1" "$2" "$TPM" "cache='unsafe'"
    virsh_at "$1" autostart "$2"
    mark "$1" "$2" 7
    eventually lists a1 "$2" "$1"
}

has_tpm_state() { # HOST VM
    local uuid
    uuid=$(virsh_at "$1" domuuid "$2")
    on "$1" test -s "/var/lib/libvirt/swtpm/${uuid//$'\n'/}/tpm2/tpm2-00.permall"
}

# The VM runs on this host with its mark and its TPM state, if need be after a start.
expect_bootable() { # HOST VM BYTE
    has_tpm_state "$1" "$2" || fail "the TPM state of $2 is lost at $1"
    if [[ $(state "$1" "$2") == 'shut off' ]]; then
        await_release "$1" "$2"
        start_unless_running "$1" "$2"
    fi
    eventually has_mark_now "$1" "$2" "$3"
}

has_mark_now() { has_mark "$1" "$(disk_of "$1" "$2")" "$3"; } # HOST VM BYTE

boot_hosts() { # HOST...
    local host
    for host; do boot_host "$host"; done
    all_ready
}

# A hook refuses the VMs whose UUID is in $SHARED/refuse, and adds a line to $SHARED/refusals. A trial start has another UUID.
refuse_boots() { # HOST
    local hook
    hook=$(host_path "$1" /etc/libvirt/hooks/qemu.d/refuse)
    mkdir -p "${hook%/*}"
    cat >"$hook" <<HOOK
#!/bin/sh
[ "\$2" != prepare ] || [ ! -e "$SHARED/refuse" ] || ! grep -qFf "$SHARED/refuse" || { echo "no licence for \$1" | tee -a "$SHARED/refusals" >&2; exit 1; }
HOOK
    chmod +x "$hook"
}
