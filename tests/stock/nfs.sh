# The steps of ./test --nfs. h2 is also the NFS server of its site.
# shellcheck shell=bash disable=SC2154

nfs_disk=/mnt/vms/db.qcow2

serve_nfs() {
    on h2 "mkdir -p /srv/vms /mnt/vms && echo '/srv/vms h2(rw,no_root_squash,no_subtree_check)' >/etc/exports &&
        printf '[nfsd]\ngrace-time = 10\nlease-time = 10\n' >/etc/nfs.conf && systemctl start nfs-server && mount -t nfs4 h2:/srv/vms /mnt/vms"
}

# It is paused for a moment as it leaves its temporary overlay.
runs_on() { (check_confined "$1" db); } # HOST

is_sheltered() {
    wait_until 120 "the disk is a plain file on h1" on h1 "virsh domblklist db | grep '$images/.*\.raw$'"
    wait_until 60 "the guest runs on h1" runs_on h1
    on h1 "cat $images/*-vda-*.raw" | cmp - "$work/expected" || fail "the disk differs on h1"
}

give_back() {
    wait_until 300 "the guest returns" on h1 'lifeboat restore --yes'
    wait_until 120 "the disk is on NFS again" on h2 "virsh domblklist db | grep '$nfs_disk$'"
    wait_until 60 "the guest runs on h2" runs_on h2
    on h2 "qemu-img convert -U -O raw $nfs_disk data && cat data" | cmp - "$work/expected" || fail "the disk differs on h2"
}

leave_nfs_and_return() {
    # shellcheck disable=SC2034 # write_disk reads it.
    local protected=db
    step "protect a guest on NFS"
    serve_nfs
    images=/mnt/vms start_guest db qcow2 h2
    on h2 'cat data' >"$work/expected"
    on_both start_daemon
    wait_until 180 "the setting is shared" on h2 'lifeboat config set --site b storage.evacuate=server:h2'
    wait_until 180 "the guest is protected" on h2 'lifeboat protect db --to a --every 1h --wait'
    write_disk h2 1

    step "evacuate and return"
    on h2 'lifeboat evacuate --from b --to a --yes' || fail "evacuate exited with $?"
    is_sheltered
    write_disk h1 2
    give_back

    step "lose the site with a write that no replica has"
    wait_until 180 "the guest is protected again" on h2 'lifeboat protect db --wait'
    cp "$work/expected" "$work/replicated"
    write_disk h2 3
    mv "$work/expected" "$work/lost"
    mv "$work/replicated" "$work/expected"
    on_both check_denials
    on h2 sync
    cut_power h2
    wait_until 180 "the guest is recovered" on h1 'lifeboat recover --from b --source-is-off db'
    is_sheltered
    write_disk h1 4

    step "return"
    boot h2 connect
    wait_until 600 "h2 boots" on h2 true
    serve_nfs
    give_back
    on h2 "cat $images/*.raw.lifeboat-kept-*" | cmp - "$work/lost" || fail "the write that only NFS had is not kept"
    on_both check_denials
}
