#!/bin/bash
# A recovery does not rely on a volume that accepts connections and serves no data. A return does not overwrite a volume that
# another VM uses.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'
nbd_volume a2 16
volume_xml db
volume_xml rescue
virsh_at a1 "define $SHARED/db.xml; start db"
join_cluster
share site.A.storage.evacuate=all a1 a2 b1
mark a1 db 1
protect_once a1 B db
eventually grep site_of_replica "$(host_path a2 /var/lib/lifeboat/kept/a1/index.json)"
settle

echo "== the storage hangs"
lose a2 a1
eventually misses b1 a1
lab kill a2 nbd KILL
lab spawn a2 nbd -- qemu-nbd --persistent --shared 16 -x data --object throttle-group,id=slow,x-bps-read=1 \
    --image-opts "driver=throttle,throttle-group=slow,file.driver=file,file.filename=$VOLUME_FILE"
eventually on a2 qemu-nbd --list --bind a2
recover_at b1 --from a1
expect_only_at b1 db running
guest_has_mark b1 db 1

echo "== another VM has the volume"
mark b1 db 2
lab kill a2 nbd KILL
serve_volume a2
boot_host a1
await_cluster
eventually expect_only_at b1 db running
virsh_at a1 "define $SHARED/rescue.xml; start rescue"
mark a1 rescue 3
restore_plan() { lifeboat_at b1 restore --dry-run 2>&1 || true; }
eventually expect_output 'which VM rescue uses' restore_plan
expect_exit 1 lifeboat_at b1 restore --yes
expect_only_at b1 db running
volume_has_mark a1 3
lifeboat_at b1 cancel
virsh_at a1 'destroy rescue; undefine rescue'
eventually lifeboat_at b1 restore --yes
volume_has_mark a1 2
