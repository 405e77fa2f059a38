#!/bin/bash
# Cuts the power just before each sync of a live, a restart and an offline migration and of a recovery, on either host.
# After the hosts have booted and the operator has done what `status` advises, one VM is left. It boots, with its TPM
# state and every write that was promised.
#
#   KINDS  the operations (default: live restart offline recovery)
#   CUTS   who loses power: source, destination or both. By default the three take turns, starting with SEED
#   STEPS  only these syncs, such as "a1:3 b1:2:autostart" for the third of a1 and the second of b1 on such a path
#   SHARD  only every Nth sync, as K/N
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
use_tripwire
load_hooks
join_cluster
# Larger than any operation's number of syncs.
NEVER=100000
count=0

prepare() { # KIND
    vm=vm$((++count))
    precious_vm a1 "$vm"
    case $1 in
        offline) virsh_at a1 destroy "$vm" && eventually is_current a1 ;;
        restart | recovery) lifeboat protect "$vm" --to B --every 1h --keep-recent 2 --wait ;;
    esac
    case $1 in
        restart) mark a1 "$vm" 8 ;;
        recovery) lose b1 a1 ;;
    esac
    promised=7
    [[ $1 != restart ]] || promised=8
    settle
}

operate() { # KIND
    case $1 in
        live | offline) lifeboat evacuate --from A --to B --vm "$vm" --yes ;;
        restart) lifeboat evacuate --from A --to B --vm "$vm" --yes --restart always --deadline 10s ;;
        recovery) lifeboat_at b1 recover "$vm" --from A --source-is-off ;;
    esac
}

# Boots the hosts that have no power. The source of a recovery stays off until that is done.
boot_again() { # KIND
    has_power b1 || boot_host b1
    if [[ $1 == recovery ]]; then
        eventually can_recover b1 a1
        # The daemon resumes a recovery that it has stored.
        eventually says b1 status 'all(.operations[]; .state | test("active|cancelling") | not)'
        [[ -n $(state b1 "$vm") ]] || operate recovery
    fi
    has_power a1 || boot_host a1
    all_ready
}

advises() { lifeboat_at "$1" status --json >"$WORK/status.json" || true; grep -q "${vm}[^\"]*\[$2\]" "$WORK/status.json"; } # HOST CODE

# Succeeds once one host has the VM and no migration of it is open.
converges() {
    local host
    if advises a1 orphaned-copy; then
        virsh_at b1 resume "$vm"
    elif advises a1 copy-lost || advises b1 copy-lost; then
        if [[ -n $(state b1 "$vm") ]]; then start_unless_running b1 "$vm"; else start_unless_running a1 "$vm"; fi
    fi
    copies "$vm" | tee "$WORK/copies"
    expect_below "running instances" "$(awk '$2 == "running" { n++ } END { print n + 1 }' "$WORK/copies")" 3 || touch "$WORK/twice"
    expect_equal "copies" "$(wc -l <"$WORK/copies")" 1
    for host in a1 b1; do
        expect_nothing find "$(host_path $host /var/lib/lifeboat)" -path '*/incoming/*.json' -o -path '*/outgoing/*.json'
    done
    # An open evacuation may still move it.
    if grep -q ^a1 "$WORK/copies"; then cancel_evacuations; fi
}

cancel_evacuations() {
    local id open
    open=$({ lifeboat status --json || true; } | jq -r '.evacuations[] | select(.state == "active") | .id')
    for id in $open; do lifeboat cancel "$id"; done
    [[ -z $open ]]
}

check_and_remove() {
    local home
    eventually converges
    [[ ! -e $WORK/twice ]] || fail "$vm has run twice"
    read -r home _ <"$WORK/copies"
    expect_bootable "$home" "$vm" "$promised"
    # The merge of an overlay pauses it for an instant.
    eventually expect_only_at "$home" "$vm" running
    echo "$vm runs on $home"
    eventually cancel_evacuations
    await_rest "$home" "$vm"
    [[ $kind != re* ]] || lifeboat_at "$home" unprotect "$vm" --yes
    virsh_at "$home" destroy "$vm"
    virsh_at "$home" undefine "$vm"
}

has_stopped() { tripped "$1" || test -e "$WORK/done"; } # HOST

cut_at() { # KIND HOST N[:PART] VICTIMS...
    local operation number part
    IFS=: read -r number part <<<"$3"
    prepare "$1"
    rm -f "$WORK/done"
    arm "$2" "$number" "$part"
    { operate "$1" >"$WORK/operation" 2>&1 || true; touch "$WORK/done"; } &
    operation=$!
    eventually has_stopped "$2"
    echo "== $1, sync $3 of $2 ($(tripped "$2" || echo none)), cut of ${*:4}"
    blackout "${@:4}"
    disarm "$2"
    # A command on a host that keeps its power follows the evacuation to its end.
    boot_again "$1"
    check_and_remove
    wait $operation
}

turn=${SEED:-0} cuts=0
IFS=/ read -r shard shards <<<"${SHARD:-0/1}"
for kind in ${KINDS:-live restart offline recovery}; do
    prepare "$kind"
    for host in a1 b1; do arm $host $NEVER && touch "$SHARED/$host.wire.log"; done
    operate "$kind"
    steps=()
    for host in a1 b1; do
        syncs $host | cat -n | sed "s/^/$kind $host/"
        for step in $(seq "$(syncs $host | wc -l)"); do steps+=("$host:$step"); done
        disarm $host
    done
    boot_again "$kind"
    check_and_remove
    for step in ${STEPS:-${steps[*]}}; do
        ((++turn % shards == shard)) || continue
        all=(source destination both)
        for victims in ${CUTS:-${all[turn / shards % 3]}}; do
            case $kind:$victims in
                recovery:* | *:destination) victims=b1 ;;
                *:source) victims=a1 ;;
                *:both) victims='a1 b1' ;;
            esac
            # shellcheck disable=SC2086 # One or two hosts.
            cut_at "$kind" "${step%%:*}" "${step#*:}" $victims
            cuts=$((cuts + 1))
        done
    done
done
expect_below "no cut was made" 0 "$cuts"
echo "$cuts cuts each left one VM with its data"
