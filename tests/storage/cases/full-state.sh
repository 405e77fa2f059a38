#!/bin/bash
# A full or read-only state directory fails doctor and /health. With both hosts' full, and a program on each that
# takes every block that becomes free, VMs still arrive.
. "$(dirname "$0")/../lib/case.sh"
needs_real_power_cuts
LAYOUT='split' lab_up A=a1 B=b1
state_dir=/var/lib/lifeboat
for vm in db guarded off; do tiny_vm a1 "$vm"; done
virsh_at a1 destroy off
for host in a1 b1; do install_gate "$host"; done
start_lifeboat
lifeboat config set monitoring.listen=127.0.0.1:7422
eventually is_current a1
protect guarded --to B --every 1h
remember a1

expect_unready() { # HOSTS_AS_JSON DIRECTORY
    expect_exit 1 lifeboat doctor --from A --to B --json >"$WORK/doctor.json"
    expect_json doctor "[.hosts[] | select(any(.findings[]; .code == \"state-unwritable\" and .blocks and (.problem | contains(\"$2\")))) | .name] == $1"
}
is_blocked_by_destination() { plan_is_complete || true; expect_blocked db state-unwritable; }
is_unhealthy() { expect_refusal 503 get "$1" 7422/health && metric "$1" 'component_up\{component="state"\}' 0; }

eventually lifeboat doctor --from A --to B
for place in "a1 $state_dir" 'b1 /etc/libvirt'; do
    read -r host directory <<<"$place"
    read_only "$host" "$directory"
    expect_unready "[\"$host\"]" "$directory"
    eventually is_unhealthy "$host"
    [[ $host != b1 ]] || eventually is_blocked_by_destination
    writable "$host" "$directory"
    eventually get "$host" 7422/health
done

for host in a1 b1; do
    fill "$host" "$state_dir"
    lab spawn "$host" filler -- python3 -c 'import os, sys, time
file = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
while True:
    try: os.write(file, bytes(4096))
    except OSError: time.sleep(0.002)' "$(lab volume "$host" "$state_dir")/ballast/rest"
done
expect_unready '["a1", "b1"]' "$state_dir"
eventually is_unhealthy b1
evacuate_all
expect_intact b1 db guarded off

echo "== what went into the reserve is durable, and the reserve is refilled"
for host in a1 b1; do test ! -e "$(host_path "$host" /spawn/filler.exit)"; done
blackout a1 b1
for host in a1 b1; do boot_host "$host"; done
all_ready
lifeboat_at b1 report --json >"$WORK/report.json"
expect_json report '[.arrived[].name] | sort == ["db", "guarded", "off"]'
for host in a1 b1; do
    unfill "$host" "$state_dir"
    eventually get "$host" 7422/health
done
expect_equal "unreadable records" "$(lifeboat doctor --json | grep -c record-unreadable || true)" 0
