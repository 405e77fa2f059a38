#!/bin/bash
# A manager defines and starts a VM again where it no longer is, as Nova's hard reboot does: after an evacuation, after a
# recovery, as a transient domain, and while the daemon is stopped.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/operations.sh"
lab_up A=a1 B=b1
join_cluster
load_hooks
for vm in db web; do
    local_vm a1 $vm
    virsh_at a1 dumpxml $vm --inactive >"$SHARED/$vm.xml"
done
protect_once a1 B web

expect_refused_at_source() { # VM
    on a1 test -e "$IMAGES/$1.qcow2" || image a1 "$IMAGES/$1.qcow2"
    if virsh_at a1 create "$SHARED/$1.xml" 2>"$WORK/refusal"; then fail "$1 was created at a1"; fi
    expect_output b1 cat "$WORK/refusal"
    virsh_at a1 define "$SHARED/$1.xml"
    expect_start_refused a1 "$1"
    expect_output "$1 must not start here, because b1 has it" cat "$WORK/refusal"
}

lifeboat_at a1 evacuate --from A --to B --vm db --yes
expect_refused_at_source db
stop_daemon a1
expect_refusal 'those on b1 may be newer' at_terminal a1 n unfence db
expect_refused_at_source db
start_daemon a1

# A definition without its disk takes nothing from the VM's owner.
on a1 rm "$IMAGES/db.qcow2"
stop_daemon b1
eventually misses a1 b1
expect_refusal 'db.qcow2 is missing here' lifeboat_at a1 unfence db --yes --not-held
on a1 ln -s db.qcow2 "$IMAGES/db.qcow2"
expect_refusal 'its disks cannot be checked' lifeboat_at a1 unfence db --yes --not-held
on a1 rm "$IMAGES/db.qcow2"
sed "s|disk type='file'|disk type='volume'|; s|source file='[^']*'|source pool='gone' volume='db'|" "$SHARED/db.xml" |
    virsh_at a1 define /dev/stdin
expect_refusal 'in the pool gone is missing here' lifeboat_at a1 unfence db --yes --not-held
virsh_at a1 define "$SHARED/db.xml"
start_daemon b1
eventually is_current a1
image a1 "$IMAGES/db.qcow2"

# The evacuated VM does not wait for its lost source.
lose b1 a1
blackout b1
lab power-on b1
eventually expect_state b1 db running
start_daemon b1

eventually can_recover b1 a1
recover_at b1 web --from A
write_live b1 web 7
boot_host a1
eventually expect_only_at b1 web running
virsh_at b1 destroy web
expect_refused_at_source web
virsh_at b1 start web
expect_runs_with b1 web 7
has_no_alarm b1
expect_starts a1 db 1
expect_starts a1 web 1
