#!/bin/bash
# A host dies while it evacuates a VM on a volume. Its neighbour recovers the VM with every write. A volume with a
# backing image, beside a local disk with one, leaves without an overlay too.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
NFS=yes lab_up A=a1,a2 B=b1
load_hooks
nbd_volume a2 64 4
volume_xml db
virsh_at a1 "define $SHARED/db.xml; start db"
ALLOW='features = ["disk:network"]' join_cluster
share site.A.storage.evacuate=all a1 a2 b1
protect_once a1 B db
eventually on a2 grep -q site_of_replica /var/lib/lifeboat/kept/a1/index.json

start_slowly() { # HOST
    local before
    before=$(sent_kib)
    lab wan set --rate 4mbit
    lifeboat_at "$1" evacuate --from "$1" --to B --yes --detach
    eventually has_sent $((before + 2048))
}

echo '== the host dies'
head -c 32M /dev/urandom >"$SHARED/noise"
guest_io a1 db 0 "write -q -s $SHARED/noise 16M 32M" flush
start_slowly a1
mark a1 db 2
lose b1 a1
eventually is_lost a2 a1
lifeboat_at b1 cancel
lab wan set --rate 400mbit
recover_at b1 --from a1
expect_state a2 db running
guest_has_mark a2 db 2

echo '== a volume with a backing image'
share "site.A.storage.evacuate=$SHARED" a2 b1
image a2 "$SHARED/base.qcow2" 32M 8
image a2 "$IMAGES/base.qcow2"
for directory in "$SHARED" "$IMAGES"; do overlay a2 "$directory/web.qcow2" "$directory/base.qcow2"; done
boot a2 web --disk "$SHARED/web.qcow2,cache=none" --disk "$IMAGES/web.qcow2"
eventually lists a2 web a2
before=$(sent_kib)
lab wan set --rate 8mbit
lifeboat_at a2 evacuate --from a2 --to B --vm web --yes --detach
eventually has_sent $((before + 4096))
mark a2 web 3
guest_io a2 web 1 'write -q -P 4 8M 1M' flush
expect_no_output lifeboat-overlay virsh_at a2 dumpxml web
has_mark a2 "$SHARED/web.qcow2" 3
lab wan set --rate 400mbit
eventually expect_state b1 web running
guest_has_mark b1 web 3
guest_has_mark b1 web 4 1
expect_equal "the volume" "$(contents b1 "$(disk_of b1 web)")" "$(contents a2 "$SHARED/web.qcow2")"
