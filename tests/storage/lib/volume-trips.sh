# The round trips that a VM must make from each kind of storage. The caller has set up the cluster, and started db
# from $SHARED/db.xml on $VOLUME, which has $VOLUME_MIB of data. `site_up` boots site A with its storage, and `is_kept BYTE` finds a write at
# 10 MiB in what a return has preserved.

# Fails unless the link has carried less than 3 % of the volume since the count was $1, besides the guest's memory.
expect_thin_trip() { # KIB_BEFORE WHAT
    local kib=$(($(sent_kib) - $1))
    echo "$2: $kib KiB on the link, $(jq -n "$kib * 1000 / ($VOLUME_MIB * 1024) | round / 10") % of the volume"
    expect_below "KiB for $2" "$kib" $((VOLUME_MIB * 1024 * 3 / 100 + ${SLACK_KIB:-0}))
}

# Lifeboat measures a link when it first uses it.
link_is_idle() {
    local before
    before=$(sent_kib)
    sleep 1
    expect_below "KiB in a second" $(($(sent_kib) - before)) 100
}

# Writes random data over 1 % of the volume, in blocks of 64 KiB that are spread evenly.
change_a_little() { # HOST
    local block count=$((VOLUME_MIB * 16 / 100))
    local -a commands=()
    for ((block = 0; block < count; block++)); do
        head -c 64K /dev/urandom >"$SHARED/block-$block"
        commands+=("write -q -s $SHARED/block-$block $((12 * 1024 + block * (VOLUME_MIB - 12) * 1024 / count / 64 * 64))k 64k")
    done
    guest_io "$1" db 0 "${commands[@]}" flush
}

expect_home_again() { # BYTE
    eventually is_on_volume a1 db
    eventually is_transient a1 db
    expect_only_at a1 db running
    volume_has_mark a1 "$1"
}

evacuate_and_return() {
    local before away
    protect_once a1 B db
    lifeboat protect db --pause
    change_a_little a1
    mark a1 db 1
    lifeboat protect db --resume --wait
    expect_output '"compared":false' jq -c . <(lifeboat replicas --json)

    echo "== a protected disk leaves and returns with its changes only"
    change_a_little a1
    eventually link_is_idle
    before=$(sent_kib)
    lifeboat evacuate --from A --to B --yes
    expect_thin_trip "$before" "leaving"
    eventually is_on_file b1 db
    guest_has_mark b1 db 1
    expect_manager_refused a1 db 'b1 has it'
    lifeboat_at b1 protect db --wait
    expect_thin_trip "$before" "leaving, and the first replica at home"
    change_a_little b1
    mark b1 db 2
    away=$(contents b1 "$(disk_of b1 db)")
    eventually link_is_idle
    before=$(sent_kib)
    lifeboat_at b1 restore --yes
    expect_thin_trip "$before" "returning"
    expect_home_again 2
    lifeboat_at a1 protect db --wait
    expect_thin_trip "$before" "returning, and the next replica"
    expect_equal "the volume" "$(contents a1 "$VOLUME")" "$away"
    eventually is_on_volume a1 db
    # The round must leave no definition, which a restart of libvirtd would load.
    eventually has_no_stored_definition a1 db
}

recover_and_return() {
    echo "== the site is lost with a write that no replica has"
    guest_io a1 db 0 "write -q -P 3 10M 1M" flush
    lose b1 "${HOME_HOSTS[@]}"
    recover_at b1 --from A
    expect_json recover '[.vms[].findings[]?.code] - ["vm-managed"] == []'
    guest_has_mark b1 db 2
    mark b1 db 4
    site_up
    await_cluster
    expect_manager_refused a1 db 'must not start'
    volume_has_mark a1 3 10M
    await_rest b1 db
    lifeboat_at b1 restore --yes
    expect_home_again 4
    if volume_has_mark a1 3 10M; then fail "the volume has a write that the VM had lost"; fi
    is_kept 3
}

is_kept_in_file() { on a1 sh -c "qemu-io -r -f raw -c 'read -q -P $1 10M 1M' $IMAGES/*.raw.lifeboat-kept-*"; } # BYTE
