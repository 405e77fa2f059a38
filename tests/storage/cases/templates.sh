#!/bin/bash
# A shut-off template's disk is the backing image of two linked clones. All are protected. They leave and return in either
# order, get recovery points wherever they are, and are recovered after the loss of their site.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
image a1 "$IMAGES/gold.qcow2" 32M 8
define a1 gold --disk "$IMAGES/gold.qcow2"
for vm in web spare; do
    overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/gold.qcow2"
    define a1 $vm --disk "$IMAGES/$vm.qcow2"
done
virsh_at a1 start web
gold=$(checksum a1 "$IMAGES/gold.qcow2")
start_lifeboat
byte=0

move() { # FROM TO VM...
    local vm site=${2:0:1}
    for vm in "${@:3}"; do
        eventually lists "$1" "$vm" "$1"
        await_replica "$1" "$vm"
        lifeboat_at "$1" evacuate --from "$1" --to "${site^}" --vm "$vm" --yes
        lifeboat_at "$1" cancel "$(lifeboat_at "$1" report --json | jq -r .evacuation.id)"
        await_replica "$2" "$vm"
        lifeboat_at "$2" protect "$vm" --wait
    done
}

# The running clone has its last write and gets a new one, and the template is unchanged.
expect_well() { # HOST_OF_WEB
    ((byte == 0)) || expect_runs_with "$1" web $byte
    write_live "$1" web $((++byte))
    lifeboat_at "$1" protect web --wait
    for host in a1 b1; do expect_equal "the template at $host" "$(checksum "$host" "$IMAGES/gold.qcow2")" "$gold"; done
}

plan
expect_json plan 'all(.vms[]; .to == "b1")'
protect gold web spare --to B --every 1h
expect_well a1

echo "== the template leaves first, and returns first"
move a1 b1 gold
stop_daemon b1
start_daemon b1
eventually lifeboat_at b1 protect gold --wait
expect_well a1
move a1 b1 web spare
expect_well b1
move b1 a1 gold web spare
expect_well a1

echo "== the template leaves last, and returns last"
move a1 b1 web spare gold
expect_well b1
move b1 a1 spare web gold
expect_well a1

echo "== a template whose clones are not protected is overwritten"
image a1 "$IMAGES/silver.qcow2"
overlay a1 "$IMAGES/trial.qcow2" "$IMAGES/silver.qcow2"
for vm in silver trial; do define a1 $vm --disk "$IMAGES/$vm.qcow2"; done
silver=$(checksum a1 "$IMAGES/silver.qcow2")
eventually lists a1 trial a1
plan
protect_once a1 B silver
virsh_at a1 undefine trial
on a1 sh -c "rm $IMAGES/trial.qcow2 && qemu-img create -q -f qcow2 $IMAGES/silver.qcow2 32M"
protect silver
expect_equal "the kept template" "$(checksum b1 "$(on b1 find "$IMAGES" -name 'silver*.lifeboat-kept-*')")" "$silver"

echo "== the site is lost"
lose b1 a1
recover_at b1 --from A gold web spare
expect_runs_with b1 web $byte
for vm in gold spare; do expect_state b1 $vm 'shut off'; done
expect_equal "the template" "$(checksum b1 "$IMAGES/gold.qcow2")" "$gold"
