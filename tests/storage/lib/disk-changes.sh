# Changes a guest's disks at a1 while its migration to b1 is held. A case sources this after case.sh.

evacuate_until() { # POINT VM
    hold a1 "$1"
    lifeboat evacuate "$2" --to B --yes --detach
    await_held a1 "$1"
}

# As a backup tool does it.
take_snapshot() { # VM
    virsh_at a1 snapshot-create-as "$1" backup --disk-only --no-metadata --diskspec "vda,file=$IMAGES/$1.backup.qcow2"
}

attach_disk() { # VM
    image a1 "$IMAGES/$1-data.qcow2" 16M
    virsh_at a1 attach-disk "$1" "$IMAGES/$1-data.qcow2" vdb --subdriver qcow2 --persistent
}

failures_with() { awk -v text="$1" 'index($0, text) { n++ } END { print n + 0 }' "$(host_path a1 /spawn/lifeboat.log)"; } # TEXT
has_ended() { (($(failures_with "$2") > $3)) || [[ $(state b1 "$1") == running ]]; } # VM TEXT EARLIER_FAILURES

# Lets the held attempt go on. The next one is held before libvirt locks the VM.
expect_attempt_fails() { # POINT VM REASON
    local before
    before=$(failures_with "$3")
    if [[ $1 == migrate ]]; then
        let_one_pass a1 migrate
    else
        hold a1 migrate
        release a1 "$1"
    fi
    eventually has_ended "$2" "$3" "$before"
    expect_no_output running state b1 "$2"
    eventually expect_state a1 "$2" running
}

expect_arrival() { # VM
    release a1 migrate
    lifeboat report --follow
    expect_state b1 "$1" running
}
