#!/bin/bash
# fence_ipmilan powers off a host whose cable is pulled, through a simulated management controller, and its VM is
# recovered without an arbiter or a watchdog. A cut between the sites, a stopped daemon and a reboot power nothing off.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
. "$(dirname "$0")/../lib/systemd.sh"
AGENT=/usr/sbin/fence_ipmilan
if [[ ! -x $AGENT ]] || ! hash ipmi_sim ipmitool; then
    # Debian 13 has a package for each agent.
    agents=$(apt-cache search --names-only '^fence-agents-ipmilan$' | cut -d' ' -f1)
    "$lib/../../lab/install" "${agents:-fence-agents}" openipmi ipmitool
fi
LEASE=12
failover_lab A=a1,a2 B=b1

# The controllers listen on the router of site A, so they stay reachable without their host's cable.
ROUTER=10.77.1.254
start_controller() { # HOST
    local directory=$WORK/bmc-$1
    mkdir "$directory"
    cat >"$directory/lan.conf" <<CONF
name "$1"
set_working_mc 0x20
startlan 1
addr $ROUTER 62${1#a}
priv_limit admin
allowed_auths_admin md5
guid a123456789abcdefa123456789abcdef
endlan
chassis_control "$lib/../../lab/chassis $1"
user 2 true "admin" "secret" admin 10 md5
CONF
    printf '%s\n' 'mc_setbmc 0x20' 'mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02' 'mc_enable 0x20' >"$directory/commands"
    touch "$(host_path "$1" /chassis.log)"
    beside_lab "$(host_path "$1" /bmc.log)" nsenter --target "$(<"$LIFEBOAT_LAB_DIR/wan-pid")" --net \
        ipmi_sim -n -c "$directory/lan.conf" -f "$directory/commands" -s "$directory"
}

write_options() { # AT HOST PASSWORD
    printf '%s\n' "ip=$ROUTER" "ipport=62${2#a}" username=admin "password=$3" lanplus=1 cipher=3 |
        install -m 600 /dev/stdin "$(host_path "$1" "/etc/lifeboat/fence-$2")"
}

agent_sees_power() { # AT HOST
    { cat "$(host_path "$1" "/etc/lifeboat/fence-$2")" && echo action=status; } | expect_output 'Status: ON' on "$1" $AGENT
}

expect_no_switching() { expect_nothing cat "$(host_path a1 /chassis.log)" "$(host_path a2 /chassis.log)"; }

doctor_fails_with() { # PATTERN
    expect_exit 1 lifeboat doctor >"$WORK/doctor"
    grep -iE "$1" "$WORK/doctor" || fail "doctor does not say '$1': $(<"$WORK/doctor")"
    expect_no_output 'not-the-secret' cat "$WORK/doctor"
}

use_systemd
failover_cluster
for pair in a1/a2 a2/a1; do
    at=${pair%/*} other=${pair#*/}
    start_controller "$other"
    write_options "$at" "$other" secret
    eventually agent_sees_power "$at" "$other"
    printf '[[fence]]\nhost = "%s"\nagent = "%s"\noptions = "/etc/lifeboat/fence-%s"\n' "$other" $AGENT "$other" >>"$(config "$at")"
    edit_config "$at" ''
done
protected_vms a2 db
enable_failover a2 db --max-data-loss 5m --fence-only
await_armed db a2 b1
settle

echo '== doctor'
eventually lifeboat doctor
write_options a1 a2 not-the-secret
doctor_fails_with 'fence.*a2|a2.*fence'
write_options a1 a2 secret
chmod 644 "$(host_path a1 /etc/lifeboat/fence-a2)"
doctor_fails_with /etc/lifeboat/fence-a2
write_options a1 a2 secret
eventually lifeboat doctor
expect_no_switching

echo '== a cut between the sites'
await_armed db a2 b1
cut_between A B
# Long enough for the smaller part of a cluster to act.
expect_history_stays $((LEASE * 2 + 5)) db 'start a2'
agent_sees_power a1 a2
expect_no_switching
lab wan heal
await_cluster
mark_replicated a2 db 2
await_armed db a2 b1

echo '== a stopped daemon'
stop_daemon a2
expect_history_stays $((LEASE * 2 + 5)) db 'start a2'
expect_no_switching
start_daemon a2
await_cluster
mark_replicated a2 db 3
await_armed db a2 b1

echo '== the controller accepts the command, and the power stays on'
touch "$(host_path a2 /chassis-stuck)"
lab link a2 down
eventually grep 'power 0' "$(host_path a2 /chassis.log)"
eventually has_event b1 'a2 is not fenced: .off. of .* failed'
expect_history_stays $LEASE db 'start a2'
lab link a2 up
await_cluster
mark_replicated a2 db 4
await_armed db a2 b1
rm "$(host_path a2 /chassis-stuck)"
expect_history_stays 5 db 'start a2'

echo '== a reboot'
truncate -s 0 "$(host_path a2 /chassis.log)"
shut_down a2 reboot
expect_history_stays $((LEASE * 2 + 5)) db 'start a2, stop a2'
expect_no_switching
boot_host a2
eventually runs_with a2 db 4
await_cluster
mark_replicated a2 db 4
await_armed db a2 b1

echo '== a pulled cable'
lab link a2 down
pulled=$(now_ms)
eventually expect_history db 'start a2, stop a2, start a2, stop a2, start b1'
eventually runs_with b1 db 4
echo "a2 was off $(($(time_of stop db a2) - pulled)) ms after its cable was pulled, and db started after $(($(time_of start db b1) - pulled)) ms"
expect_exit 1 has_power a2
expect_nothing cat "$(host_path a1 /chassis.log)"
expect_no_output 'power 1' cat "$(host_path a2 /chassis.log)"
has_event b1 'a2.*(fence|power)|(fence|power).*a2'

echo '== the host is switched on'
boot_host a2
await_cluster
eventually expect_only_at b1 db running
expect_history db 'start a2, stop a2, start a2, stop a2, start b1'
