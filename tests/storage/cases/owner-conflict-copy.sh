#!/bin/bash
# A copy of a protected VM is started by hand on a host whose libvirtd has not loaded the hook. The operator keeps the
# copy, which takes over the protection.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
local_vm a1 db
join_cluster
protect_once a1 B db
eventually owned_by a2 db a1

image a2 "$IMAGES/db.qcow2"
virsh_at a1 dumpxml --inactive db >"$SHARED/db.xml"
virsh_at a2 define "$SHARED/db.xml"
virsh_at a2 start db
for host in a1 a2; do eventually has_alarm $host db; done

lifeboat_at a1 resolve --keep a2 db --yes
eventually expect_only_at a2 db running
expect_protected a2 db b1 2
