# The steps of ./test --power-cut.
# shellcheck shell=bash disable=SC2154

tpm_identity() { on "$1" "cat $(console db)" | sed -n 's/^TPM \([0-9a-f]*\).*/\1/p' | tail -n 1 | grep .; } # HOST

evacuate_and_cut_power() {
    local identity written host
    # Under KVM, the UEFI firmware crashes the QEMU 10.0 that emulates the host, with a failed assertion of bql_locked().
    export TYPE=qemu
    step "boot a guest with UEFI, a TPM and autostart"
    MEMORY=256 FIRMWARE="firmware='efi'" DEVICES="<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm>" \
        boot_linux h1 db lifeboat.fill_kib=1024
    on h1 'virsh -q autostart db'
    wait_until 180 "lifeboat doctor passes" on h1 'lifeboat doctor && lifeboat vms --json | grep -q db'
    identity=$(tpm_identity h1)
    written=$(last_write h1 db written)
    # The hosts' set-up is older than any power cut.
    for host in h1 h2; do on $host sync; done

    step "evacuate, and cut the power of both hosts"
    on h1 'lifeboat evacuate --from a --to b --yes' || fail "evacuate exited with $?"
    cut_power h1
    cut_power h2

    step "boot both hosts"
    boot h1 listen
    boot h2 connect
    wait_until 600 "h1 boots" on h1 true
    wait_until 600 "db boots on h2 by itself" on h2 "grep -a ^BOOT $(console db)"
    check_linux h2 db 1
    [[ $(tpm_identity h2) == "$identity" ]] || fail "the guest has another TPM"
    (($(last_write h2 db found) >= written)) || fail "the guest lacks write $written"
    on h2 'test -s /var/lib/libvirt/qemu/nvram/db_VARS.*' || fail "the guest has no NVRAM"
    on h1 'virsh list --all --name >left && ! grep db left' || fail "h1 has the guest again"
    on_both check_denials
}
