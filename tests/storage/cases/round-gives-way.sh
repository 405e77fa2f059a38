#!/bin/bash
# While a round sends a minute's worth of data, the VM has no libvirt job, and an administrator's operations succeed.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
load_hooks
nbd_volume a2 96
volume_xml db
virsh_at a1 "define $SHARED/db.xml; start db"
image a1 "$IMAGES/web.qcow2" 96M
boot a1 web --disk "$IMAGES/web.qcow2"
join_cluster
share site.A.storage.evacuate=all a1 a2 b1
lifeboat protect db web --to B --every 1h --wait
head -c 48M /dev/urandom >"$SHARED/noise"

begin_long_round() { # VM
    local before
    guest_io a1 "$1" 0 "write -q -s $SHARED/noise 16M 48M" flush
    lab wan set --rate 8mbit
    before=$(sent_kib)
    lifeboat protect "$1"
    eventually has_sent $((before + 1024))
}

promptly() { # HOST ARGUMENTS...
    local began=$SECONDS
    on "$1" virsh -q -c qemu:///system "${@:2}"
    expect_below "seconds for $2" $((SECONDS - began)) 10
}

echo '== snapshots, a merge, a backup and a resize'
begin_long_round web
expect_output None virsh_at a1 domjobinfo web
promptly a1 snapshot-create-as web nightly --disk-only --no-metadata
mark a1 web 7
promptly a1 blockcommit web vda --active --pivot --delete
promptly a1 backup-begin web --backupxml /dev/stdin <<<"<domainbackup mode='pull'><server transport='tcp' name='localhost' port='10900'/></domainbackup>"
promptly a1 domjobabort web
eventually expect_output None virsh_at a1 domjobinfo web
promptly a1 blockresize web vda 128M
replica_says web '.[0].state == "replicating"'
lab wan set --rate 400mbit
protect web
virsh_at a1 destroy web
protect web
expect_replica_equals a1 "$IMAGES/web.qcow2" b1

echo '== a migration'
begin_long_round db
mark a1 db 8
promptly a1 migrate db qemu+tcp://a2/system --live --persistent --undefinesource
guest_has_mark a2 db 8
lab wan set --rate 400mbit
eventually lifeboat_at a2 protect db --wait
has_mark b1 "$(exported b1 db)" 8
expect_no_output replication-job-long lifeboat doctor
