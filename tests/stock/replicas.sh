# The steps of ./test that concern the protected guest.
# shellcheck shell=bash disable=SC2154

protected=a-protected-guest-whose-name-is-too-long-for-a-socket-path

# Writes to the guest's disk as the guest would, and to the copy that it is compared with.
write_disk() { # HOST BYTE
    local write="write -q -P $2 $(($2 * 64))k 64k" command
    qemu-io -f raw -c "$write" "$work/expected"
    # Only the asynchronous form shows in the disk's write counters.
    for command in "aio_$write" aio_flush flush; do
        on "$1" "virsh -q qemu-monitor-command $protected --hmp \
            'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"$command\"'"
    done
}

read_disk() { on "$1" "qemu-img convert -U -O raw $images/$protected.qcow2 data && cat data"; }
check_disk() { read_disk "$1" | cmp - "$work/expected" || fail "the protected disk differs on $1"; }

check_increment() { # HOST BYTE
    write_disk "$1" "$2"
    on "$1" "lifeboat protect $protected --wait --json" | jq -e '.replicas[0].last_round.sent_bytes == 65536' ||
        fail "a round from $1 did not send exactly the changed block"
}

reopen() { on h1 "lifeboat cancel $(on h1 'lifeboat report --json' | jq -r .evacuation.id)"; }

protect_guest() {
    start_guest "$protected" qcow2
    wait_until 60 "h1 lists the guest" on h1 "lifeboat vms --json | grep -q $protected"
    read_disk h1 >"$work/expected"
    on h1 "virsh -q autostart $protected && lifeboat protect $protected --to b --every 1h --keep-recent 2 --wait"
    check_increment h1 1
    write_disk h1 2
}

# The guest cannot boot, so the test fails. Its copy must run confined all the same.
test_earlier_point() {
    local first
    first=$(on h1 "lifeboat points $protected --json" | jq -r '.points[0].time')
    on h1 "lifeboat policy $protected --ready-timeout 1s && lifeboat protect $protected --wait"
    on h1 "lifeboat recover --test $protected --at $first --keep; test \$? = 1"
    check_confined h2 "lifeboat-test-$protected"
    check_increment h1 4
    write_disk h1 5
}

# libvirt may not answer for seconds meanwhile, which would end a command that waits.
evacuate_guest() {
    on h1 'lifeboat evacuate --from a --to b --yes --detach'
    wait_until 600 "the guest leaves h1" on h1 "virsh list --all --name >left && ! grep $protected left"
    check_confined h2 "$protected"
}

check_protection_reversed() {
    wait_until 120 "the overlay is merged" on h2 "ls $images >seen && virsh dumpxml $protected >>seen && ! grep overlay seen"
    check_disk h2
    wait_until 120 "the replica is on h1" on h2 "lifeboat protect $protected --wait"
    check_increment h2 3
    on h1 'journalctl -q --no-pager -u lifeboat' >"$work/journal"
    on h2 'journalctl -q --no-pager -u lifeboat' >>"$work/journal"
    ! grep 'in full' "$work/journal" || fail "a bitmap or a replica was not trusted"
}

recover_guest() {
    cut_power h2
    wait_until 180 "the guest is recovered" on h1 "lifeboat recover --from b --source-is-off $protected"
    check_confined h1 "$protected"
    check_disk h1
}

check_fencing() {
    boot h2 connect
    wait_until 600 "h2 boots" on h2 true
    wait_until 300 "h2 undefines the recovered guest" on h2 "virsh list --all --name >left && ! grep $protected left"
    on h2 "journalctl -q -b --no-pager -u $libvirt | grep -A1 'autostart.*$protected' | grep 'qemu.d/lifeboat'" ||
        fail "the hook did not refuse the guest's autostart"
    check_disk h2
    check_confined h1 "$protected"
}
