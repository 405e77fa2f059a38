#!/bin/bash
# The main jobs between two sites with the libvirt and QEMU of given Debian suites. The disks, the UEFI variables and the
# TPM are compared after each.
#   PAIRS   the suites of site A and site B, for one lab after another
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/platforms.sh"
read -ra pairs <<<"${PAIRS:-trixie_bookworm bookworm_trixie bookworm_bookworm bookworm_sid sid_bookworm sid_sid}"
if ((${#pairs[@]} > 1)); then
    for pair in "${pairs[@]}"; do PAIRS=$pair bash "$0"; done
    exit
fi
VMS=(db web)

change_all() { for vm in "${VMS[@]}"; do change "$1" "$vm"; done; }

expect_all_at() { # HOST
    for vm in "${VMS[@]}"; do
        eventually expect_state "$1" "$vm" running
        eventually has_known_disk "$1" "$vm"
    done
    has_variables "$1" db
    expect_equal "key of the TPM" "$(tpm_key "$1" db)" "$key"
}

replicates() { # FROM TO
    change_all "$1"
    for vm in "${VMS[@]}"; do eventually replica_is_current "$2" "$vm"; done
}

# Each disk has 32 MiB of data, which a migration onto a replica must not send again.
sends_only_changes() { # COMMAND...
    local before
    before=$(sent_mib)
    "$@"
    expect_below "MiB sent" $(($(sent_mib) - before)) 32
}

VERSIONS="a1=${pairs[0]%_*} b1=${pairs[0]#*_}" lab_up A=a1 B=b1
load_hooks
known_disk a1 db qcow2 64
known_disk a1 web raw 64
uefi_vm a1 db --tpm emulator,model=tpm-crb,version=2.0 --graphics vnc
virsh_at a1 start db
key=$(tpm_key a1 db)
boot a1 web --machine "$(common_machine i440fx)" --disk "$IMAGES/web.raw,format=raw"
start_lifeboat
plan
lifeboat doctor

echo "== evacuation and restore with local disks"
change_all a1
evacuate 0
expect_all_at b1
change_all b1
lifeboat restore --yes
expect_all_at a1

echo "== protection, and a test recovery"
protect "${VMS[@]}" --to B --every 5s
replicates a1 b1
lifeboat_at b1 recover --test web
lifeboat policy db --ready-timeout 5s
lifeboat_at b1 recover --test db --keep --json >"$WORK/test.json" || true
expect_state b1 lifeboat-test-db running
has_variables b1 db "$(virsh_at b1 dumpxml lifeboat-test-db --xpath '//nvram/text()')"
lifeboat_at b1 recover --test --clean
eventually has_no_test_copies b1

echo "== evacuation and restore onto the replicas"
change_all a1
sends_only_changes evacuate 0
expect_all_at b1
replicates b1 a1
change_all b1
sends_only_changes lifeboat restore --yes
expect_all_at a1

echo "== recovery, and the restore after it"
change_all a1
protect "${VMS[@]}"
lose b1 a1
recover_at b1 --from A
expect_all_at b1
boot_host a1
eventually is_ready a1
replicates b1 a1
change_all b1
lifeboat_at b1 restore --yes
expect_all_at a1
replicates a1 b1
