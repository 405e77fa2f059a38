#!/bin/bash
# Two hosts boot on what release 0.4.0 has left in the middle of its work, and finish that work without a loss.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/points.sh"
. "$(dirname "$0")/../lib/released-stores.sh"

# Leaves the hosts off, and sets `offset` to the clock at which the recording has just ended.
unpack() { # STEP
    local host recorded
    recorded=$(readlink -e "$lib/../../compat/stores-552b6ca3/interrupted/$1")
    lab_up A=a1 B=b1
    for host in a1 b1; do
        unpack_stores $host "$recorded"
        install_gate $host
    done
    on a1 ln -s /usr/bin/qemu-system-x86_64 /var/lib/libvirt/qemu-kvm
    settle
    blackout a1 b1
    offset=$(printf %+d $(($(<"$recorded/ended") + 120 - EPOCHSECONDS)))
}

runs_with_mark() { expect_state "$1" "$2" running && has_mark "$1" "$(disk_of "$1" "$2")" "$3"; } # HOST VM BYTE

after_shutdown() {
    unpack shutdown
    boot_with_clock b1 "$offset"
    boot_with_clock a1 "$offset"
    await_contact

    echo "== the VM that the shutdown has stopped has its final point, and starts again"
    expect_equal "the final point" "$(exported_mark b1 db)" 4
    eventually runs_with_mark a1 db 4

    echo "== saved bitmaps give an incremental round"
    await_release b1 cold
    virsh_at b1 start cold
    lifeboat_at b1 protect cold --wait --json >"$WORK/protect.json"
    expect_round '.compared == false'
    has_mark a1 "$(replica_file a1 cold.qcow2)" 5

    echo "== the overlay is merged, and the points below it stay"
    await_release b1 web
    start_unless_running b1 web
    eventually has_no_overlay b1 web
    has_mark b1 "$IMAGES/web.qcow2" 3
    expect_marks b1 web '0 1 2 2'

    echo "== the kept disk and the template's clone are whole"
    has_mark b1 "$(on b1 find "$IMAGES" -name 'emptied.qcow2.lifeboat-kept-*')" 1
    expect_equal "the clone" "$(point_contents b1 clone "$(latest_point b1 clone)")" "$(contents a1 "$IMAGES/clone.qcow2")"

    echo "== a VM gets its own emulator back"
    lifeboat_at b1 evacuate moved --to A --yes
    expect_output /var/lib/libvirt/qemu-kvm virsh_at a1 dumpxml moved --xpath //emulator
    expect_no_output urn:lifeboat:platform virsh_at a1 dumpxml moved
}

after_migration() {
    unpack migration
    for host in a1 b1; do boot_with_clock $host "$offset"; done

    echo "== the interrupted evacuation ends, with the write that only the source's overlay had"
    eventually expect_only_at b1 db 'shut off'
    await_release b1 db
    virsh_at b1 start db
    eventually has_no_overlay b1 db
    has_mark b1 "$IMAGES/db.qcow2" 3
    expect_equal "the first point" "$(exported_mark b1 db --at "$(points_at b1 db | head -n 1)")" 1
    eventually expect_output 'Autostart:      enable' virsh_at b1 dominfo db
}

(after_shutdown)
(after_migration)
