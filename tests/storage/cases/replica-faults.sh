#!/bin/bash
# Protects, evacuates, restores and recovers a guest that writes and verifies two disks, under random faults. Each
# cycle has five, and ends with the VM at the other site. Every second cycle keeps earlier points, whose copy takes a while,
# and recovers from one of them.
#   SEED     repeats the faults of an earlier run (default: from the clock)
#   CYCLES   default 6
. "$(dirname "$0")/../lib/case.sh"
SEED=${SEED:-$((EPOCHSECONDS % 1000000))}
RANDOM=$SEED
echo "seed $SEED"

lab_up A=a1 B=b1
needs_real_power_cuts
load_hooks
wrap_qemu_img "[[ \$* != convert*.whole-* ]] || sleep 4"
image a1 "$IMAGES/db.qcow2" 32M 8
image a1 "$IMAGES/log.raw" 32M 8
KNOBS=lifeboat.write_kib_s=64 boot_guest a1 db 2 --disk "$IMAGES/db.qcow2" --disk "$IMAGES/log.raw"
virsh_at a1 autostart db
start_lifeboat
eventually is_current a1
original=$(chains a1 db)
remember a1
here=a1 there=b1 faults=0

wait_up_to() { sleep "$((RANDOM % $1)).$((RANDOM % 10))"; } # SECONDS

# Causes one fault after a random time, and ends it after another. The VM is on its way from $here to $there, or its data is.
disturb() { # KIND...
    local kinds=("$@") hosts=("$here" "$there") pid
    local kind=${kinds[RANDOM % $#]} host=${hosts[RANDOM % 2]}
    wait_up_to "${WITHIN:-4}"
    case $kind in power | full) host=$there ;; esac
    echo "fault $((++faults)): $kind at $host, $(date +%T.%N)"
    case $kind in
        daemon) lab kill "$host" lifeboat KILL; wait_up_to 3; start_daemon "$host" ;;
        carrier) pid=$(on "$host" pgrep -of "^$LB .*carrier") && on "$host" kill -KILL "$pid" ;;
        libvirtd) lab libvirtd "$host" kill; wait_up_to 3; lab libvirtd "$host" start ;;
        link) lab wan cut; wait_up_to 8; lab wan heal ;;
        power) lab power-cut "$host"; wait_up_to 3; boot_host "$host" ;;
        full)
            fill "$host" "$IMAGES"
            wait_up_to 4
            unfill "$host" "$IMAGES"
            ;;
    esac
}

# The VM runs only here, with its own chain and all its writes, and its replica is what the rounds think it is.
expect_sound() {
    eventually expect_only_at "$here" db running
    eventually has_chains "$here" db "$original"
    expect_guest_well db 1
    expect_same_disks "$here" db 1M
    await_contact
    await_replica "$here" db
    protect db
    protect db --verify
}

cancel_all() { # HOST
    local id
    for id in $(lifeboat_at "$1" status --json | jq -r '.evacuations[] | select(.state != "cancelled") | .id'); do
        lifeboat_at "$1" cancel "$id"
    done
}

migrate() { # COMMAND...
    lifeboat_at "$here" "$@" --yes --detach
    WITHIN=7 disturb daemon carrier libvirtd link
    read -r here there <<<"$there $here"
    expect_sound
}

# The daemon discards a partial copy and resumes a committed one by itself.
is_decided() { [[ $(state "$there" db) != paused ]] || awaits_commit "$there"; }

# `recover --at` is refused until the daemon has given up an incoming transfer.
has_no_transfer() {
    lifeboat_at "$there" recover --from "$here" db --dry-run --json >"$WORK/recover.json"
    expect_json recover 'all(.vms[].findings[]?; .code != "migration-unfinished")'
}

# Follows the runbook, whatever the source's death has interrupted.
rescue() {
    local -a point=()
    eventually can_recover "$there" "$here"
    eventually is_decided
    if [[ $(state "$there" db) == paused ]]; then
        lifeboat_at "$there" cancel --declare-dead "$here" --whole-site --yes
        eventually expect_no_output paused state "$there" db
    fi
    [[ $(state "$there" db) != running ]] || return 0
    if ((cycle % 2 == 0)); then
        eventually has_no_transfer
        point=(--at "$(points_at "$there" db | tail -n 2 | head -n 1)")
    fi
    guest_says db '.corrupt + .panics + .both == 0'
    forget_consoles db
    lifeboat_at "$there" recover --from "$here" db --source-is-off "${point[@]}"
    touch "$WORK/recovered"
}

protect db --to B --every 1s
for ((cycle = 1; cycle <= ${CYCLES:-6}; cycle++)); do
    echo "== cycle $cycle, from $here"
    evacuation=(evacuate --from "$(tr ab AB <<<"${here:0:1}")" --to "$(tr ab AB <<<"${there:0:1}")")
    lifeboat_at "$here" protect db --keep-recent $((cycle % 2 ? 0 : 3))
    for _ in 1 2; do disturb daemon carrier libvirtd link power full; done
    expect_sound
    migrate "${evacuation[@]}"
    migrate restore
    cancel_all "$here"

    oldest=$(last_write db vdb)
    protect db
    ((cycle % 2)) || protect db
    if ((RANDOM % 2)); then lifeboat_at "$here" "${evacuation[@]}" --yes --detach; fi
    wait_up_to 7
    echo "fault $((++faults)): power at $here, $(date +%T.%N)"
    lab power-cut "$here"
    rm -f "$WORK/recovered"
    rescue
    [[ ! -e $WORK/recovered ]] || expect_recovery_point db "$oldest"
    cancel_all "$there"
    boot_host "$here"
    read -r here there <<<"$there $here"
    expect_sound
done
echo "ok: $faults faults"
