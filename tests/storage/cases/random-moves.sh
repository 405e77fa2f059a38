#!/bin/bash
# Guests that number their writes leave and return, and each completed write is looked for after each move. A move meets
# an administrator's action or a fault at a random moment.
#   SEED     repeats the choices. An even one uses QEMU 7.2
#   MOVES    their number
#   LAYOUT_OF_FIRST   the storage of the first guest, in place of a random one
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/writers.sh"
read -ra seeds <<<"${SEED:-1 2 3 4 5 6 7 8 9 10}"
if ((${#seeds[@]} > 1)); then
    for seed in "${seeds[@]}"; do SEED=$seed bash "$0"; done
    exit
fi
echo "seed $SEED"
((SEED % 2)) || VERSIONS='a1=bookworm b1=bookworm'
export ALLOW='features = ["disk:network"]' PATHS="\"$IMAGES\""
lab_up A=a1 B=b1
load_hooks
nbd_volume a1 32
join_cluster
share site.A.storage.evacuate=all a1 b1
lab wan set --rate 100mbit

# The helpers of the lab draw numbers too, so the choices have a generator of their own.
draws=$SEED
declare action delay victim
draw() { # VARIABLE CHOICE...
    draws=$(((draws * 1103515245 + 12345) % 2147483648))
    printf -v "$1" %s "${@:(draws >> 16) % ($# - 1) + 2:1}"
}

begin_move() {
    case $kind in
        restore) lifeboat_at b1 restore --yes --detach ;;
        drain) lifeboat_at a1 evacuate --from a1 --to B --yes --detach ;;
        *) lifeboat_at "$from" evacuate "$vm" --to B --yes --detach ;;
    esac
}

# libvirt refuses an administrator's command while it migrates the guest.
administer() { timeout 5 virsh -q -c "$(libvirt_uri "$from")" "$@" || true; }

cause() { # ACTION HOST
    case $1 in
        daemon) lab kill "$2" lifeboat KILL && start_daemon "$2" ;;
        libvirt) lab libvirtd "$2" kill && lab libvirtd "$2" start ;;
        link) lab wan cut && sleep 4 && lab wan heal ;;
        snapshot) administer snapshot-create-as "$vm" "s$move" --disk-only --no-metadata ;;
        grow) administer blockresize "$vm" vda "$((600 + move))G" ;;
    esac
}

# The guest's first disk gets data beyond its ring, and loses that again while the copy already has it.
discard_during_move() {
    guest_io "$from" "$vm" 0 "write -q -P 9 $((RING_MIB + 4))M 4M" flush
    hold "$from" catch-up
    begin_move
    await_held "$from" catch-up
    guest_io "$from" "$vm" 0 "discard -q $((RING_MIB + 4))M 4M"
    release "$from" catch-up
}

has_settled() {
    expect_only_at "$to" "$vm" "$1"
    has_no_overlay "$to" "$vm"
    for host in a1 b1; do says $host vms "[.[] | .host] == [\"$to\"]"; done
}

move_once() {
    local state=running
    if [[ $kind == offline ]]; then
        state='shut off'
        virsh_at "$from" destroy "$vm"
        eventually is_current "$from"
    fi
    if [[ $action == discard ]]; then
        discard_during_move
    else
        begin_move
        sleep "$delay"
        cause "$action" "$victim"
    fi
    eventually has_settled "$state"
    # A snapshot that libvirt has refused leaves its file behind, which would block the return.
    [[ $(disk_of "$to" "$vm") == *".s$move" ]] || on "$from" find "$IMAGES" -name "*.s$move" -delete
    [[ $state == running ]] || virsh_at "$to" start "$vm"
    eventually writes_at "$to" "$vm"
    [[ $action != discard ]] || guest_io "$to" "$vm" 0 "read -q -P 0 $((RING_MIB + 4))M 4M"
    expect_every_write "$from" "$to" "$vm"
    await_rest "$to" "$vm"
}

remove_guest() {
    ((!is_protected)) || lifeboat_at a1 unprotect "$vm" --yes
    virsh_at a1 "destroy $vm; undefine $vm"
    for host in a1 b1; do eventually says $host vms 'length == 0'; done
}

for ((move = 0; move < ${MOVES:-20}; move++)); do
    if ((move % 4 == 0)); then
        ((move == 0)) || remove_guest
        vm=db$move
        draw layout thin raw clone several volume device threads
        # The last outruns the link.
        draw rate 256 2048 2048 20480
        draw is_protected 0 1
        [[ $move != 0 || -z ${LAYOUT_OF_FIRST:-} ]] || layout=$LAYOUT_OF_FIRST rate=2048 is_protected=0
        boot_writer "$vm" "$layout" "$rate"
        eventually lists a1 "$vm" a1
        ((!is_protected)) || protect_once a1 B "$vm"
    fi
    from=a1 to=b1
    draw kind evacuate evacuate drain offline
    ((move % 2 == 0)) || from=b1 to=a1 kind=restore
    actions=(none daemon daemon libvirt link)
    [[ $kind == offline || $layout == volume || $layout == device ]] || actions+=(snapshot grow discard)
    draw action "${actions[@]}"
    draw victim a1 b1
    draw delay 0 0.5 1 1.5 2 3 4 6
    echo "== move $move: $kind of $layout at $rate KiB/s, protected $is_protected; $action at $victim after $delay s"
    move_once
done
