#!/bin/bash
# The library's checks fail when they should, above all when the command that they rely on fails.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1
tiny_vm a1 db

must_fail() { # TEXT COMMAND...
    attempt "${@:2}"
    ((ATTEMPT != 0)) || fail "${*:2} has passed"
    grep -F -- "$1" "$WORK/polled" || fail "${*:2} has failed for another reason: $(<"$WORK/polled")"
}

echo "== writes count, and QEMU's log is read"
written() { virsh_at a1 domblkstat db vda | awk '$2 == "wr_bytes" { print $3 / 1048576 }'; }
virsh_at a1 blockresize db vda 32M
write_live a1 db 7
write_noise a1 db
guest_io a1 db 0 'write -q -z 1M 2M' 'read -q -P 0 1M 2M' 'read -P 7 4M 1M'
expect_equal "MiB that QEMU has counted" "$(written)" 11
has_write a1 "$IMAGES/db.qcow2" 7
must_fail 'Pattern verification failed' guest_io a1 db 0 'read -q -P 0 4M 1M'
must_fail 'aio_write failed' guest_io a1 db 0 'write -q -P 1 1T 1M'
must_fail 'not found' guest_io a1 db 1 flush
must_fail 'not found' guest_io a1 db 0 no-such-command

echo "== a failed command is no empty answer"
has_no_snapshots() { expect_equal "snapshots" "$(virsh_at a1 snapshot-list "$1" --name)" ''; }
has_few_files() { expect_below "files" "$(on a1 ls "$1" | wc -l)" 5; }
has_no_snapshots db
has_few_files "$IMAGES"
must_fail 'has failed' has_no_snapshots missing
must_fail 'has failed' has_few_files /missing
must_fail 'has failed' has_no_overlay a1 missing
must_fail 'has failed' expect_nothing on a1 ls /missing
must_fail 'prints: db' expect_nothing vms_at a1
must_fail 'is in: db' expect_no_output db vms_at a1
must_fail 'No such file' expect_starts missing db 0

echo "== an early failure is not forgotten"
fails_early() {
    on a1 ls /missing
    true
}
PATIENCE=0 must_fail 'No such file' eventually fails_early
must_fail 'failed to get domain' virsh_at a1 'domstate missing; domstate db'
contents a1 "$IMAGES/db.qcow2"
if contents a1 /missing; then fail "a missing image has contents"; fi

echo "== a host whose libvirt is silent may have any VM"
lab libvirtd a1 kill
eventually test -e "$(host_path a1 /spawn/libvirtd.exit)"
must_fail 'has failed' expect_state a1 db ''
must_fail 'has failed' has_no_test_copies a1
expect_equal "copies" "$(copies db)" 'a1 unknown'
