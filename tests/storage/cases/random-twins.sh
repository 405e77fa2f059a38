#!/bin/bash
# Applies the same random administration to a protected VM and to its unprotected twin, between rounds and moves.
# Each step succeeds on both or on neither, both keep the same state and data, and each round equals the disks.
# Earlier recovery points stay as they were, also while a test copy runs from one.
#   SEED    the seeds, one for each episode (default: 1 2 3 4 5 6)
#   STEPS   steps in each episode (default: 50)
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/twin-steps.sh"
read -ra seeds <<<"${SEED:-1 2 3 4 5 6}"
STEPS=${STEPS:-50}
EFFECTS=$(mktemp)
trap 'rm "$EFFECTS"' EXIT

images_of() { virsh_at "$here" domblklist "$1" | awk '$2 ~ /^\// { print $2 }'; } # VM

describe() { # VM
    local file
    virsh_at "$here" "domstate $1; snapshot-list $1 --name; checkpoint-list $1 --name; domblklist $1" | sed "s/$1/VM/"
    for file in $(images_of "$1"); do contents "$here" "$file"; done
}

# Removing a bitmap takes a checkpoint for an instant. One that stays is a failure.
describe_at_rest() { # VM
    describe "$1" >"$WORK/$1.state"
    expect_exit 1 grep ^lifeboat- "$WORK/$1.state"
}

expect_twins() {
    local vm
    for vm in kept twin; do
        if is_on $vm; then guest_io "$here" $vm 0 flush; fi
        eventually describe_at_rest $vm
    done
    diff "$WORK"/{twin,kept}.state
}

round() {
    local file
    lifeboat_at "$here" protect kept --wait
    for file in $(images_of kept); do
        if [[ $file == *.iso ]]; then
            expect_equal "copy of $file" "$(checksum "$there" "$file")" "$(checksum "$here" "$file")"
        else
            expect_replica_equals "$here" "$file" "$there"
        fi
    done
    contents "$here" "$(active_disk "$here" kept)" >"$WORK/point-$(latest_point "$there" kept)"
    check_a_point
}

check_a_point() {
    local time
    local -a all
    lifeboat_at "$here" recover --test --clean
    mapfile -t all < <(lifeboat_at "$there" points --json | jq -r ".points[] | select(.host == \"$there\") | .time")
    time=${all[step % ${#all[@]}]}
    # A move makes a point of its own.
    [[ -e $WORK/point-$time ]] || return 0
    eventually point_contents "$there" kept "$time"
    diff "$WORK"/{polled,"point-$time"}
    echo earlier_point >>"$EFFECTS"
    ((step % 3 == 0)) || return 0
    # The guest cannot boot.
    expect_exit 1 lifeboat_at "$here" recover --test kept --keep --at "$time"
    guest_io "$there" lifeboat-test-kept 0 'write -q -P 255 0 1M'
    echo test_copy >>"$EFFECTS"
}

# A change of the protection, which the next round must undo.
change_protection() {
    local data
    data=$(virsh_at "$here" domblklist kept | awk '$1 == "sda" { print $2 }')
    if [[ -n $data ]]; then
        lifeboat_at "$here" protect kept --exclude-disks sda --wait
        expect_equal "blank replica" "$(replica_contents "$there" "${data##*/}")" "$(head -c 2M /dev/zero | md5sum)"
        echo blank_disk >>"$EFFECTS"
    fi
    lifeboat_at "$here" protect kept --pause
    administer write
    lifeboat_at "$here" protect kept --exclude-disks none --resume
}

move() {
    local site=${there:0:1} vm
    # Lifeboat does not replace the outdated backing images that an unprotected VM has left.
    on "$there" find "$IMAGES" -name 'twin*' -delete
    for vm in kept twin; do
        eventually says "$here" vms "any(.[]; .name == \"$vm\" and .host == \"$here\")"
    done
    lifeboat_at "$here" evacuate --from "$here" --to "${site^}" --vm kept --vm twin --yes
    lifeboat_at "$here" cancel "$(lifeboat_at "$here" report --json | jq -r .evacuation.id)"
    read -r here there <<<"$there $here"
    eventually has_no_overlay "$here" kept
    round
}

administer() { # KIND
    local control=0 status=0
    "do_$1" twin || control=$?
    "do_$1" kept || status=$?
    expect_equal "exit code of $1" $status $control
    ((status)) || echo "$1" >>"$EFFECTS"
}

episode() { # SEED
    local vm kind here=a1 there=b1 step
    lab_up A=a1 B=b1
    load_hooks
    for vm in kept twin; do
        on a1 qemu-img create -q -f qcow2 "$IMAGES/$vm.qcow2" 8M
        define a1 $vm --memory 16 --machine pc --controller usb,model=none --controller scsi,model=virtio-scsi \
            --disk "$IMAGES/$vm.qcow2,discard=unmap" --disk device=cdrom,bus=ide,target.dev=hdc
        policy a1 $vm "<policy accept-loss='snapshots checkpoints' ready-timeout-ms='1000'/>"
        virsh_at a1 start $vm
    done
    start_lifeboat
    eventually is_current a1
    protect kept --to B --every 1h --keep-recent 3 --keep-daily 1
    for ((step = 1; step <= STEPS; step++)); do
        RANDOM=$(cksum <<<"$1 $step" | cut -d' ' -f1)
        # shellcheck disable=SC2034 # twin-steps.sh reads it.
        kind=${KINDS[RANDOM % ${#KINDS[@]}]} number=$RANDOM
        is_on twin || ((RANDOM % 2)) || kind=start
        echo "== $(date +%T) seed $1, step $step: $kind"
        administer write
        administer "$kind"
        expect_twins
        if ((step % 12 == 0)); then
            move
            expect_twins
        elif ((RANDOM % 2)); then
            ((RANDOM % 4)) || change_protection
            round
        fi
    done
}

for seed in "${seeds[@]}"; do (episode "$seed"); done
sort "$EFFECTS" | uniq -c
if ((${#seeds[@]} * STEPS >= 300)); then
    for kind in "${KINDS[@]}" earlier_point test_copy blank_disk; do grep -qx "$kind" "$EFFECTS" || fail "no step of the kind $kind succeeded"; done
fi
