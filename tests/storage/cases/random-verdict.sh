#!/bin/bash
# Builds a random site with random defects, and reads the verdict at both sites. Then the site vanishes, or its mains fails
# and it is evacuated first. What is left is recovered.
# Each VM must fare as the verdict said, by libvirt and by its disk. A VM without a defect must be good.
#   SEED    the seeds, one for each site (default: 1)
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/survival.sh"
read -ra seeds <<<"${SEED:-1}"
if ((${#seeds[@]} > 1)); then
    for seed in "${seeds[@]}"; do SEED=$seed "$0"; done
    exit
fi
echo "== seed ${seeds[0]}"
RANDOM=${seeds[0]}

# Each kind of VM, with its level and outcome.
declare -A expected=(
    [tested]='good recovers' [off]='good recovers' [untested]='warning recovers' [failed]='bad recovers'
    [forgotten]='warning lost' [waived]='accepted lost' [unplugged]='bad lost' [damaged]='bad lost'
    [shared]='unknown recovers'
)
kinds=(tested tested off untested failed forgotten waived unplugged damaged shared)
safe=(b1)
((RANDOM % 2)) || safe+=(b2)
NFS=yes lab_up A=a1 "B=$(IFS=, && echo "${safe[*]}")"
for host in "${HOSTS[@]}"; do guest_bridge "$host" 1; done
# The first VM makes this a site that protects its VMs.
vms=(off0)
for ((number = 1, count = 2 + RANDOM % 4; number <= count; number++)); do vms+=("${kinds[RANDOM % ${#kinds[@]}]}$number"); done
full=''
((${#safe[@]} == 1 || RANDOM % 2)) || full=${safe[RANDOM % 2]}
disasters=(site_loss site_loss power_failure)
disaster=${disasters[RANDOM % 3]}
echo "${vms[*]}; safe: ${safe[*]}; full: $full; $disaster"
for vm in "${vms[@]}"; do
    case $vm in
        tested*) echo_vm a1 "$vm" "1${vm: -1}" ;;
        unplugged*)
            for host in "${HOSTS[@]}"; do bridge "$host" "$vm"; done
            tiny_vm a1 "$vm" "<interface type='bridge'><source bridge='$vm'/><model type='virtio'/></interface>"
            ;;
        shared*)
            image a1 "$SHARED/$vm.qcow2"
            define a1 "$vm" --disk "$SHARED/$vm.qcow2,cache=none"
            policy a1 "$vm" "<policy><disk target='vda' storage='shared'/></policy>"
            virsh_at a1 start "$vm"
            ;;
        *) tiny_vm a1 "$vm" ;;
    esac
done
join_cluster
if [[ $disaster == power_failure ]]; then
    set_runtime a1 30m
    measure_link
    eventually lifeboat doctor
fi
declare -A marks holders
for vm in "${vms[@]}"; do
    marks[$vm]=$((1 + RANDOM % 200)) holders[$vm]=${safe[RANDOM % ${#safe[@]}]}
    eventually lists a1 "$vm" a1
    [[ $vm == tested* ]] || mark a1 "$vm" "${marks[$vm]}"
    [[ $vm != off* ]] || virsh_at a1 destroy "$vm"
    [[ $vm == @(forgotten|waived|shared)* ]] || protect_once a1 "${holders[$vm]}" "$vm"
    case $vm in
        tested*) lifeboat policy "$vm" --address "192.0.2.1${vm: -1}/24" --ready tcp:7 && test_recovery "$vm" ;;
        failed*) lifeboat policy "$vm" --ready-timeout 1s && expect_exit 1 test_recovery "$vm" ;;
        waived*) lifeboat unprotect "$vm" --yes ;;
        unplugged*) on "${holders[$vm]}" ip link delete "$vm" ;;
        damaged*) on "${holders[$vm]}" rm "$(replica_file "${holders[$vm]}" "$vm.qcow2")" ;;
    esac
done

[[ -z $full ]] || offer_memory "$full" 1

is_as_expected() { # HOST
    local vm fate
    judge "$1" || true
    for vm in "${vms[@]}"; do
        fate=${expected[${vm%?}]}
        [[ $vm != tested* || ${holders[$vm]} != "$full" ]] || fate='warning recovers replica-copied'
        expect_output "$vm $fate" fates "$1"
        [[ $disaster != power_failure || $vm == @(unplugged|shared)* ]] ||
            expect_json "verdict-$1" ".vms[] | select(.name == \"$vm\").power_failure | .level == \"good\" and .outcome == \"migrates\""
    done
}
PATIENCE=60 eventually is_as_expected a1
is_as_expected b1
judged=$SECONDS
promised() { jq -r --arg vm "$1" ".vms[] | select(.name == \$vm).$disaster.$2" "$WORK/verdict-b1.json"; } # VM KEY

if [[ $disaster == power_failure ]]; then
    # A migration loses no write, however late.
    for vm in "${vms[@]}"; do
        [[ $vm == @(tested|off)* || $(promised "$vm" outcome) != migrates ]] || mark a1 "$vm" $((++marks[$vm]))
    done
    lifeboat evacuate --from A --to B --deadline 5m --yes --detach
    eventually says b1 status 'any(.evacuations[]; .vms_left == 0)'
fi
lose b1 a1
recover_at b1 --from A || true
for vm in "${vms[@]}"; do
    found=()
    for host in "${safe[@]}"; do if vms_at "$host" | grep -qx "$vm"; then found+=("$host"); fi; done
    if [[ $(promised "$vm" outcome) == lost ]]; then
        expect_equal "hosts of $vm" "${found[*]}" ''
        continue
    fi
    expect_equal "copies of $vm" "${#found[@]}" 1
    [[ $vm == off* || ${found[0]} != "$full" ]] || fail "$vm is on the full host"
    [[ $vm == shared* || $disaster == power_failure ]] || expect_equal "host of $vm" "${found[0]}" "$(promised "$vm" to)"
    expect_state "${found[0]}" "$vm" "$([[ $vm == off* ]] && echo 'shut off' || echo running)"
    if [[ $vm == tested* ]]; then
        eventually echoes "${found[0]}" "1${vm: -1}"
    else
        has_mark_now "${found[0]}" "$vm" "${marks[$vm]}"
    fi
    [[ $(promised "$vm" outcome) != recovers ]] || expect_json recover \
        ".vms[] | select(.name == \"$vm\") | (.data_age_s // 0) <= $(promised "$vm" data_loss_s) + $((SECONDS - judged)) + 1"
done
