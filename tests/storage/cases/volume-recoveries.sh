#!/bin/bash
# A managed VM on a volume loses its host, leaves from the host that took it, and loses its safe host.
# Each recovery uses the newest data, keeps the VM protected, and says what it overwrites.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'
nbd_volume a2 16
volume_xml db
join_cluster
load_hooks
share site.A.manager.kind=other a1 a2
virsh_at a1 create "$SHARED/db.xml"
tiny_vm a1 web
settle

echo "== without a replica, it would be lost with its site"
eventually lists a1 db a1
lifeboat unprotect db --yes
share site.A.protect.to=B a1
eventually says a1 replicas '[.replicas[].name] == ["web"] and .replicas[0].age_s != null'
lifeboat config unset site.A.protect.to
lifeboat unprotect web --yes
virsh_at a1 'destroy web; undefine web'
settle
eventually keeps_definition b1 db a1
eventually expect_refusal volume-unprotected lifeboat_at b1 recover --from A --dry-run
eventually says b1 doctor '[.. | objects | select(.name == "db") | .site_loss? // empty | .outcome] | unique == ["lost"]'

echo "== its host is lost"
protect_once a1 B db
mark a1 db 1
eventually grep site_of_replica "$(host_path a2 /var/lib/lifeboat/kept/a1/index.json)"
lose a2 a1
eventually misses b1 a1
recover_at b1 --from a1
expect_only_at a2 db running
guest_has_mark a2 db 1
await_replica a2 db
lifeboat_at a2 protect db --wait
has_mark b1 "$(exported b1 db)" 1

echo "== it leaves from there, and returns to its first host"
boot_host a1
await_cluster
mark a2 db 2
await_rest a2 db
lifeboat_at a2 evacuate --from A --to B --yes
eventually is_on_file b1 db
guest_has_mark b1 db 2
mark b1 db 3
lifeboat_at b1 restore --yes
eventually is_on_volume a1 db
eventually is_transient a1 db
volume_has_mark a1 3

echo "== its site is lost"
lifeboat protect db --wait
on a2 sync "$VOLUME_FILE"
lose b1 a1 a2
recover_at b1 --from A
for host in a1 a2; do boot_host $host; done
serve_volume a2
await_cluster
eventually expect_output volume-overwritten lifeboat_at b1 restore --dry-run
lifeboat_at b1 restore --yes

echo "== its safe host is lost"
lifeboat evacuate --from A --to B --vm db --yes
mark b1 db 4
lifeboat_at b1 protect db --wait
lose a1 b1
eventually misses a2 b1
recover_at a1 --from B
volume_has_mark a1 4
boot_host b1
await_cluster
eventually expect_output 'has to return' lifeboat restore --dry-run
