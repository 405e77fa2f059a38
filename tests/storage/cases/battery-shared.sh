#!/bin/bash
# Three hosts share a UPS whose runtime follows the hosts that are on. It is too short for their VMs, unless empty hosts
# switch off.
#   SWITCH_OFF   true or false (default: one site with each)
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/systemd.sh"
if [[ -z ${SWITCH_OFF:-} ]]; then
    for setting in false true; do SWITCH_OFF=$setting bash "$0"; done
    exit
fi
RUNTIME=115 SOURCES=(a2 a3 a4) vms=()
lab_up A=a1,a2,a3,a4 B=b1
use_systemd
load_hooks
for host in "${SOURCES[@]}"; do
    for mib in 15 45 120; do
        vms+=("$host-$mib")
        MIB_OF_DATA=$mib tiny_vm "$host" "$host-$mib"
    done
done
lab wan set --rate 40mbit
join_cluster
start_ups
use_ups 1s
for host in "${SOURCES[@]}"; do
    echo "switch_off = $SWITCH_OFF" >>"$(config "$host")"
    sync_config "$host"
    lab kill "$host" lifeboat HUP
done
lifeboat_at a2 doctor --measure >/dev/null || true

echo '== plan and doctor give the gain'
# The estimate is cautious, and counts memory that turns out to be zero. It sees a gain only with a longer battery.
longer=$(lifeboat_at b1 plan --from A --to B --json | jq '.total_ms * 0.93 / 1000 | floor')
ups OL "$longer" 80
gives_gain() { # COMMAND
    attempt lifeboat_at b1 "$1" --from A --to B
    grep 'by an estimate, .* save [1-9] more' "$WORK/polled" || fail "$1 gives no gain: $(<"$WORK/polled")"
}
eventually says b1 status "all(.power[]; .battery_ms == $longer * 1000)"
gives_gain plan
gives_gain doctor

# The three sources draw a quarter of the load each. By Peukert's law, so many quarters drain these thousandths of the
# full rate. The charge is in milliseconds at that rate.
drain=(0 189 435 708 1000)
echo '== the power fails'
charge=$((RUNTIME * 1000)) last=$(date +%s%3N) began=$SECONDS
declare -A stopping=()
while ((charge > 0)); do
    quarters=1
    for host in "${SOURCES[@]}"; do
        has_power "$host" || continue
        quarters=$((quarters + 1))
        if [[ -z ${stopping[$host]:-} && -e $(host_path "$host" /run/poweroff) ]]; then
            echo "$host switches off after $((SECONDS - began)) s"
            shut_down "$host" poweroff &
            stopping[$host]=$!
        fi
    done
    ((quarters > 1)) || break
    now=$(date +%s%3N)
    charge=$((charge - (now - last) * drain[quarters] / 1000)) last=$now
    ups OB $((charge > 0 ? charge / drain[quarters] : 0)) $((20 * quarters))
    sleep 0.5
done
arrived=$(virsh_at b1 list --state-running --name | grep -c .)
echo "$arrived of ${#vms[@]} VMs have left after $((SECONDS - began)) s"
for job in "${stopping[@]}"; do wait "$job"; done
lifeboat_at b1 report || true

if [[ $SWITCH_OFF == true ]]; then
    expect_equal 'the VMs that have left' "$arrived" ${#vms[@]}
    says b1 report "(.battery | map(.at_ms + .runtime_ms) | max) > $RUNTIME * 1200 and .battery[0].hosts_on == 4"
else
    ((arrived < ${#vms[@]})) || fail 'the battery is long enough without the setting'
    expect_equal 'the hosts that have switched off' ${#stopping[@]} 0
fi
