#!/bin/bash
# A site's ordinary life with every feature on, and a disaster at its end. See ../lib/life.sh.
#   SEED    the seeds, one for each site (default: 1)
#   STEPS   steps in each life (default: 20)
# shellcheck disable=SC2034 # The library reads these variables.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
. "$(dirname "$0")/../lib/systemd.sh"
read -ra seeds <<<"${SEED:-1}"
if ((${#seeds[@]} > 1)); then
    for seed in "${seeds[@]}"; do SEED=$seed bash "$0"; done
    exit
fi
SEED=${seeds[0]} STEPS=${STEPS:-20} LEASE=12 NEIGHBOUR=a2 STORAGE=a9 EFFECTS=$WORK/effects
EVENTS=(reboot reboot upgrade_lifeboat upgrade_libvirt repair slow_link full_disk)
DISASTERS=(site_loss site_loss power_off evacuation)
. "$(dirname "$0")/../lib/life.sh"

serve_volumes() {
    local vm
    for vm in "${!PORT[@]}"; do
        lab spawn $STORAGE "nbd-${PORT[$vm]}" -- qemu-nbd --persistent --shared 16 --discard unmap -p "${PORT[$vm]}" -f raw -x data "$STORE/$vm"
        eventually on a1 qemu-img info "nbd://$STORAGE:${PORT[$vm]}/data"
    done
}
# The stand-in for systemd leaves this file, and the next boot removes it.
expect_no_switch_off() { # HOST
    [[ ! -e $(host_path "$1" /run/poweroff) ]] || fail "$1 has switched off on mains"
}
power_off() {
    expect_no_switch_off "$1"
    begin_shutdown "$1" poweroff
    [[ -z ${2:-} ]] || virsh_at "$1" "${2//$'\n'/;}" >/dev/null
    stop_guests "$1" 1
    end_shutdown "$1"
}
power_on() { boot_host "$1"; }
reboot_host() { expect_no_switch_off "$1" && shut_down "$1" reboot && boot_host "$1"; }
cut_power() {
    local host
    for host; do
        has_power "$host" || continue
        expect_no_switch_off "$host"
        blackout "$host"
    done
}
restart_lifeboat() {
    stop_daemon "$1"
    start_daemon "$1"
    eventually lifeboat_at "$1" status
}
restart_libvirt() {
    lab libvirtd "$1" stop
    eventually test -e "$(host_path "$1" /spawn/libvirtd.exit)"
    lab libvirtd "$1" start
}
set_link_rate() { lab wan set --rate "$1"; }
crowd() { fill "$1" "$IMAGES" 200; }
uncrowd() { unfill "$1" "$IMAGES"; }

needs_real_power_cuts
# One site has libvirt 9.0 and QEMU 7.2, in French.
if ((SEED % 2)); then older=(b1); else older=(a1 a2); fi
VERSIONS=${older[*]/%/=bookworm} LANGUAGES=${older[*]/%/=fr_FR} failover_lab A=a1,a2,$STORAGE B=b1 C=c1
HOSTS=(a1 a2 b1)
start_watchdog "${HOSTS[@]}"
use_systemd
build_site
ALLOW='features = ["disk:network"]' failover_cluster
join_arbiter c1
await_watchdogs a1
UPS_HOST=$STORAGE
start_ups
use_ups 1m 'switch_off = true'
protect_site
settle
live
for host in "${HOSTS[@]}"; do
    expect_resets "$host" 0
    expect_no_switch_off "$host"
done
expect_no_output ' twice ' cat "$INSTANCES"
