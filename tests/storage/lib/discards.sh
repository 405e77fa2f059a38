# A recovery at b1 that has to discard the partial copy of a live migration first.
# shellcheck source-path=SCRIPTDIR source=operations.sh
. "${lib:?}/operations.sh"

# a1 loses power while it sends the memory of db, whose replica has the mark 7.
lose_in_migration() {
    load_hooks
    image a1 "$IMAGES/db.qcow2" 16M 1
    boot a1 db --disk "$IMAGES/db.qcow2" --memory 96
    # This takes eight minutes at 1 Mbit/s.
    randomise_memory a1 db 60
    mark a1 db 7
    join_cluster
    protect_once a1 B db
    settle
    lab wan set --rate 1mbit
    start_evacuation
    eventually sends_memory a1 db
    lose b1 a1
    lab wan set --rate 400mbit
}

has_no_replica() { expect_nothing replica_file b1 db.qcow2; }

# The source returns with its open migration, and changes nothing.
expect_recovered_for_good() {
    eventually runs_with_mark b1 db 7
    boot_host a1
    all_ready
    eventually runs_with_mark b1 db 7
    expect_equal "persistent VMs" "$(virsh_at b1 list --persistent --name | xargs)" db
    expect_starts a1 db 1
}

# Interrupts the recovery before the discard, between the promotion and the definition, and after the replica has gone.
interrupt_each_step() { # STOP START: commands that get the host
    local id
    hold b1 discard
    hold b1 define
    id=$(recover_at b1 --from A --detach | jq -er .operation)
    await_held b1 discard
    "$1" b1
    release b1 discard
    "$2" b1

    await_held b1 define
    "$1" b1
    hold b1 define
    "$2" b1

    await_held b1 define
    hold b1 inventory
    release b1 define
    eventually has_no_replica
    "$1" b1
    release b1 inventory
    "$2" b1

    eventually lifeboat_at b1 report "$id"
    lifeboat_at b1 report --follow "$id"
    expect_recovered_for_good
}
