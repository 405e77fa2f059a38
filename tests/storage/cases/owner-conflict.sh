#!/bin/bash
# A cut link is taken for a lost host, so three VMs run twice. Both sides raise the alarm and stop nothing.
# The operator keeps one original and one recovered instance with `resolve`, and ends the third conflict with virsh.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
vms=(alpha beta gamma)
for vm in "${vms[@]}"; do local_vm a1 "$vm"; done
join_cluster
protect_once a1 B "${vms[@]}"
lab wan cut
eventually misses b1 a1
recover_at b1 --from A
for vm in "${vms[@]}"; do
    write_live a1 "$vm" 1
    write_live b1 "$vm" 2
done
lab wan heal
await_cluster

expect_conflict() { # VM
    for host in a1 b1; do eventually has_alarm $host "$1"; done
    expect_runs_with a1 "$1" 1
    expect_runs_with b1 "$1" 2
}

expect_kept() { # VM WINNER ITS_WRITE LOSER ITS_WRITE
    eventually expect_only_at "$2" "$1" running
    for host in a1 b1; do eventually owned_by $host "$1" "$2"; done
    expect_runs_with "$2" "$1" "$3"
    expect_protected "$2" "$1" "$4" 9
    expect_write_kept "$4" "$1" "$5"
    eventually says "$4" owners "all(.fenced[]; .name != \"$1\")"
    for host in a1 b1; do expect_starts $host "$1" 1; done
}

echo "== the original is kept"
expect_conflict alpha
expect_refusal 'lifeboat resolve' lifeboat_at b1 protect alpha --wait
expect_refusal --yes lifeboat_at a1 resolve --keep b1 alpha
lifeboat_at a1 resolve --keep a1 'al*' --yes
expect_kept alpha a1 1 b1 2

echo "== the recovered instance is kept"
expect_conflict beta
lifeboat_at a1 resolve --keep b1 beta --yes
expect_kept beta b1 2 a1 1

echo "== the recovered instance is undefined by hand"
expect_conflict gamma
virsh_at b1 'destroy gamma; undefine gamma'
expect_kept gamma a1 1 b1 2
for host in a1 b1; do eventually has_no_alarm $host; done

echo "== the originals survive a shutdown and a reboot"
virsh_at a1 'destroy alpha; destroy gamma'
eventually is_current a1
lab power-cut a1
boot_host a1
for vm in alpha gamma; do eventually expect_runs_with a1 $vm 9; done
