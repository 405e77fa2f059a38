#!/bin/bash
# Real Nova stops, starts, snapshots, resizes and migrates a protected instance, whose policy and protection follow it.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/managers.sh"
. "$(dirname "$0")/../lib/nova.sh"
PATIENCE=$((PATIENCE * 2))
cloud_up files
create 1 a1
vm=$(domain 1)
eventually says a1 vms 'any(.[]; .manager_name == "s1")'
lifeboat policy s1 --priority 77
# Rounds begin only between the operations, because libvirt refuses a snapshot or a migration during a round.
lifeboat protect s1 --to B --every 1h --wait

is_still_protected() { # HOST BYTE
    eventually echoes b1 11
    eventually has_priority "$1" "$vm" 77
    mark "$1" "$vm" "$2"
    await_replica "$1" "$vm"
    lifeboat_at "$1" protect s1 --wait
    has_mark b1 "$(exported b1 s1)" "$2"
}

act 1 '{"os-stop": null}' SHUTOFF
act 1 '{"os-start": null}' ACTIVE
is_still_protected a1 1

echo "== a snapshot"
snapshot=$(nova "$(server_path 1)/action" '{"createImage": {"name": "copy"}}' | jq -er .image_id)
eventually is_idle 1
on ctl curl -sf -o "$SHARED/snapshot" "http://ctl:9292/v2/images/$snapshot/file"
has_mark ctl "$SHARED/snapshot" 1
is_still_protected a1 2

echo "== a live migration"
act 1 '{"os-migrateLive": {"host": "a2", "block_migration": true}}' ACTIVE
eventually expect_only_at a2 "$vm" running
guest_has_mark a2 "$vm" 2
is_still_protected a2 3

echo "== a resize"
# A resize to the other host would need SSH.
nova "os-services/$(nova 'os-services?host=a1' | jq -er '.services[0].id')" '{"status": "disabled"}' PUT
act 1 '{"resize": {"flavorRef": "2"}}' VERIFY_RESIZE
nova "$(server_path 1)/action" '{"confirmResize": null}'
eventually nova_says 1 ACTIVE
guest_has_mark a2 "$vm" 3
is_still_protected a2 4

lose b1 a1 a2
recover_at b1 --from A
expect_output 131072 virsh_at b1 dominfo "$vm"
guest_has_mark b1 "$vm" 4
eventually echoes b1 11
