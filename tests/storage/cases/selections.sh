#!/bin/bash
# Every command takes the same names and patterns, from protection to failback. The disks that the failback has kept
# are then removed, except those that something needs.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/points.sh"
lab_up A=a1 B=b1
load_hooks
selects() { # NAMES PATH COMMAND...: the command's JSON has these names at that path
    expect_equal "VMs of ${*:3}" "$(lifeboat "${@:3}" --json | jq -r "[$2.name] | unique | join(\" \")")" "$1"
}
kept_file() { on a1 find "$IMAGES" -name "$1.qcow2.lifeboat-kept-*" | grep .; } # VM
stays() { # VM REASON
    expect_refusal "$2" lifeboat kept --remove --yes "$1"
    kept_file "$1"
}

for vm in web1 web2 web3 db; do local_vm a1 $vm; done
boot a1 'web?'
start_lifeboat
for vm in web1 web2 web3 db 'web?'; do eventually lists a1 "$vm" a1; done
uuid=$(virsh_at a1 domuuid db | xargs)

echo "== one rule for all commands"
selects 'web1 web2 web3 web?' '.[]' vms 'w*'
selects 'web?' '.[]' vms 'web?'
selects 'db web1' '.[]' policy '*1' "$uuid" --priority 70
selects 'db web1 web2 web3' '.replicas[]' protect '*1' '*2' '*3' 'd?' --every 1h --wait
selects 'web1 web2 web3' '.replicas[]' replicas 'w*'
selects 'web1 web2 web3' '.points[]' points 'w*'
selects db '.vms[]' owners 'd*'
selects 'web?' '.vms[]' plan 'web?'
selects 'web1 web2 web3 web?' '.vms[]' plan 'w*' --to B
selects 'db web1' '.vms[]' plan --to B db web1
selects 'db web1 web2 web3 web?' '.vms[]' plan --from A
expect_exit 2 lifeboat evacuate --to B --yes
expect_refusal --from lifeboat plan --exclude db
for command in vms policy protect unprotect replicas points export owners kept plan 'evacuate --yes' 'recover --test' \
    'unfence --yes' 'resolve --keep a1' 'failover disable' 'failover enable --max-data-loss 2h'; do
    read -ra words <<<"$command"
    expect_exit 2 lifeboat "${words[@]}" 'x*'
    expect_refusal 'matches no VM' lifeboat "${words[@]}" 'x*'
done
expect_refusal 'matches web1, web2, web3' lifeboat export 'w*'
minute=$(date -u -d '+1 minute' '+%F %H:%M')
on b1 rm "$(exported b1 'd*' --at "$minute")"
lifeboat evacuate 'web?' --yes
expect_only_at b1 'web?' running
expect_only_at a1 web1 running
expect_refusal 'at the destination already' lifeboat evacuate 'web?' --to B --yes

echo "== a pattern finds the VMs of a lost host, also for a daemon that has never listed them"
write_live a1 web1 5
lose b1 a1
stop_daemon b1
start_daemon b1
eventually can_recover b1 a1
eventually recover_at b1 --from A 'w*'
expect_json recover '[.vms[] | .name, .outcome] == ["web1", "recovered", "web2", "recovered", "web3", "recovered"]'
recover_at b1 --from A '*'
expect_json recover '[.vms[].name] == ["db"]'
boot_host a1
await_cluster
for vm in web1 web2 web3 db; do eventually expect_state a1 $vm ''; done
lifeboat_at b1 evacuate web1 web2 web3 db --yes
for vm in web1 web2 web3 db; do eventually expect_only_at a1 $vm running; done

echo "== kept disks are listed on any host, and stay while anything needs them"
eventually says b1 kept '[.disks[] | select(.host == "a1" and .certain and .obstacle == null) | .name] == ["db", "web1", "web2", "web3"]'
lifeboat_at b1 kept
expect_exit 2 lifeboat kept --remove
has_write a1 "$(kept_file web1)" 5

overlay a1 "$IMAGES/rescue.qcow2" "$(kept_file web1)"
stays web1 "the backing file of $IMAGES/rescue.qcow2"
define a1 rescue --disk "$IMAGES/rescue.qcow2"
stays web1 'the VM rescue uses it'
virsh_at a1 undefine rescue
on a1 rm "$IMAGES/rescue.qcow2"

on a1 qemu-nbd --fork --read-only --format qcow2 --socket /run/kept.sock --pid-file /run/kept.pid "$(kept_file web1)" >/dev/null 2>&1
stays web1 'a process has it open'
on a1 kill "$(on a1 cat /run/kept.pid)"

web2=$(virsh_at a1 domuuid web2 | xargs)
virsh_at a1 'destroy web2; undefine web2; destroy web3'
on a1 mv "$IMAGES/web3.qcow2" "$IMAGES/web3.away"
stays web3 'its VM has lost a disk'
expect_refusal 'only copy' lifeboat kept --remove --yes "$web2"

echo "== all others are removed with one command"
image a1 "$IMAGES/stranger.qcow2.lifeboat-kept-1"
image a1 "$IMAGES/db.qcow2.lifeboat-kept-1"
eventually says b1 kept 'any(.disks[]; .name == "web1" and .obstacle == null)'
expect_exit 1 lifeboat_at b1 kept --remove --yes --json >"$WORK/removed.json"
expect_json removed '[.removed[].name] == ["db", "web1"] and (.failures | length == 4)'
for vm in web2 web3 stranger; do kept_file $vm; done
expect_exit 1 kept_file web1
expect_equal 'kept disks of db' "$(kept_file db)" "$IMAGES/db.qcow2.lifeboat-kept-1"
expect_output 'Removed 1 kept disk' lifeboat kept --remove --yes 'd*'
expect_exit 1 kept_file db
expect_protected a1 db b1 7
eventually says a1 replicas 'any(.replicas[]; .name == "web1" and .host == "a1")'
selects web1 '.replicas[]' unprotect '*1' --yes

echo "== a pattern releases the VMs that are held"
blackout b1 a1
boot_host a1
eventually is_fenced a1 db '[Hh]eld'
lifeboat unfence 'd*' --yes --not-held --json | jq -e '.released == ["db"]'
