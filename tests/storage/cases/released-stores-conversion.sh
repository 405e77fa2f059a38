#!/bin/bash
# Hosts start on the stores of the releases before 0.3.0, and convert them without any peer. The power is cut at each
# sync of a conversion. No held VM starts, and each runs once when the other host is back.
#
#   STEPS  only these syncs, such as "17 18"
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/released-stores.sh"
lab_up A=a1 B=b1
needs_real_power_cuts
use_tripwire
compat=$(readlink -e "$lib/../../compat")
recorded=$compat/stores-11e0f5e7
# Larger than any start's number of syncs.
NEVER=100000
stored() { host_path "$1" "/var/lib/lifeboat/${2:-}"; } # HOST [NAME]

# In the recording, b1 has web, whose standby is a1, and lost, which it has recovered from a1.
for host in a1 b1; do
    unpack_stores "$host" "$recorded"
    # Neither a UPS nor new replicas have a part in this.
    sed -i '/^\[power\]/,$d' "$(config "$host")"
    rm "$(stored "$host" settings.json)"
    install_gate "$host"
    virsh_at "$host" define "$recorded/b1/lost.xml"
done
rm "$(stored b1 protected)"/*3.json
virsh_at b1 define "$recorded/b1/web.xml"
virsh_at b1 autostart web
cp -a "$(stored b1)" "$WORK/released"

# Leaves the host off, on the state that the command has given it.
reset() { # HOST COMMAND...
    has_power "$1" || lab power-on "$1"
    find "$(stored "$1")" -mindepth 1 -delete
    "${@:2}"
    settle
    blackout "$1"
}

has_converted() { jq -e '.vms != {} and all(.vms[]; .needs_permit)' "$(stored "$1" guarded.json)"; } # HOST
has_tripped_or_converted() { tripped b1 || has_converted b1; }
owners() { jq -c '[.vms[] | [.name, .epoch, .owners, .standbys]] | sort' "$@"; }

expect_converted_alone() {
    eventually has_converted b1
    lifeboat_at b1 owners --json >"$WORK/owners.json"
    expect_equal "owners" "$(owners "$WORK/owners.json")" "$(owners "$recorded/answers/owners.json")"
    eventually is_fenced b1 web held
    expect_start_refused b1 web
    expect_starts b1 web 0
}

echo "== 0.2.0: a power cut at each sync of the conversion"
settle
blackout a1 b1
arm b1 $NEVER /var/lib/lifeboat
boot_host b1
eventually has_converted b1
syncs b1 | cat -n
# The last one follows the rename that has_converted sees.
last=$(($(syncs b1 | grep -n guarded.json | tail -n 1 | cut -d: -f1) + 1))
expect_converted_alone
for step in ${STEPS:-$(seq "$last")}; do
    blackout b1
    reset b1 cp -a "$WORK/released/." "$(stored b1)"
    arm b1 "$step" /var/lib/lifeboat
    boot_host b1
    eventually has_tripped_or_converted
    echo "sync $step: $(tripped b1 || echo none)"
    blackout b1
    disarm b1
    boot_host b1
    expect_converted_alone
done

echo "== 0.2.0: the other host converts while the first is off"
blackout b1
boot_host a1
eventually has_converted a1
eventually owned_by a1 lost b1
boot_host b1
await_cluster
eventually expect_only_at b1 web running
expect_starts b1 web 1
eventually expect_only_at b1 lost 'shut off'
expect_starts a1 lost 0

# The members and the key are still those of the later recording.
old_state() { # HOST RECORDING FILE...
    local file
    cp "$recorded/$1/members.json" "$(stored "$1")"
    gzip -dc "$compat/$2/$1/journal.redb.gz" >"$(stored "$1" journal.redb)"
    for file in "${@:3}"; do cp "$compat/$2/$1/$file" "$(stored "$1")"; done
}

# Only a host with permits lists the owner of a VM without a record.
expect_old_journal() { # HOST RECORDING VM
    eventually owned_by "$1" "$3" "$1"
    says "$1" status "any(.evacuations[]; .id == $(jq .evacuation.id "$compat/$2/a1/report.json"))"
}

echo "== deba3da: a1 has never learnt that b1 has recovered lost"
virsh_at b1 destroy web
virsh_at b1 undefine web
define a1 db
virsh_at a1 define "$recorded/b1/lost.xml"
virsh_at a1 autostart db
virsh_at a1 autostart lost
for host in a1 b1; do stop_daemon $host; done
reset a1 old_state a1 stores-deba3da recoverable.json
reset b1 old_state b1 stores-deba3da recoveries.json
boot_host a1
expect_old_journal a1 stores-deba3da db
eventually is_fenced a1 db held
expect_starts a1 db 0
boot_host b1
await_cluster
eventually expect_only_at a1 db running
expect_exit 1 lifeboat_at a1 unfence lost --yes 2>"$WORK/unfence"
expect_output 'b1 has it' cat "$WORK/unfence"
expect_starts a1 lost 0
virsh_at b1 start lost

echo "== 195649c"
blackout a1 b1
reset b1 old_state b1 hosts
boot_host b1
expect_old_journal b1 hosts lost
virsh_at b1 start lost
