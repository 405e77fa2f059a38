#!/bin/bash
# A replica outlasts its deleted VM, an emptied disk, and a power cut in a round that replaces its base image.
# `protect` names what it cannot protect.
. "$(dirname "$0")/../lib/case.sh"
export LIFEBOAT_TEST_THROTTLE_TCG=0
lab_up A=a1 B=b1
export ALLOW='features = ["qemu:commandline"]'
on a1 touch "$IMAGES/db.ign"
local_vm a1 deleted --qemu-commandline="-fw_cfg name=opt/example/config,file=$IMAGES/db.ign"
local_vm a1 emptied
image a1 "$IMAGES/base.qcow2"
overlay a1 "$IMAGES/web.qcow2" "$IMAGES/base.qcow2"
boot a1 web --disk "$IMAGES/web.qcow2"
overlay a1 "$IMAGES/sibling.qcow2" "$IMAGES/base.qcow2"
define a1 sibling --disk "$IMAGES/sibling.qcow2"
local_vm a1 moved
for vm in deleted emptied moved web; do write_live a1 $vm 7; done
start_lifeboat
eventually is_current a1
protect deleted emptied moved sibling web --to B --every 1h
expect_json protect '.warnings | any(contains("db.ign")) and any(contains("never throttled"))'
for command in plan doctor; do
    expect_output db.ign echo "$(lifeboat $command --from A --to B 2>&1 || true)"
done

virsh_at a1 'destroy deleted; undefine deleted; destroy emptied'
on a1 rm "$IMAGES"/{deleted,emptied}.qcow2
for vm in deleted emptied; do
    expect_exit 2 lifeboat unprotect $vm
    replica_says $vm 'any(.source_missing)'
    has_write b1 "$(replica_file b1 $vm.qcow2)" 7
done
on a1 qemu-img create -q -f qcow2 "$IMAGES/emptied.qcow2" 32M
protect emptied
expect_write_kept b1 emptied 7

echo "== so does an evacuation that no round precedes"
virsh_at a1 destroy moved
image a1 "$IMAGES/new.qcow2"
on a1 mv "$IMAGES/new.qcow2" "$IMAGES/moved.qcow2"
expect_exit 2 lifeboat unprotect moved
lifeboat evacuate --from A --to B --vm moved --yes
expect_write_kept b1 moved 7

echo "== another VM's round replaces the base image of a recovery point"
sibling=$(contents a1 "$IMAGES/sibling.qcow2")
virsh_at a1 destroy web
on a1 qemu-io -c 'write -q -P 8 2M 64k' "$IMAGES/base.qcow2"
virsh_at a1 start web
protect web

echo "== the recovery point keeps its base image until the round commits"
before=$(contents a1 "$IMAGES/web.qcow2")
virsh_at a1 destroy web
on a1 qemu-io -c 'write -q -P 9 1M 64k' "$IMAGES/base.qcow2"
virsh_at a1 start web
write_noise a1 web
lab wan set --rate 4mbit
lifeboat protect web
eventually on b1 test -e "$IMAGES/.base.qcow2.lifeboat-replaced"
lab kill b1 lifeboat KILL
lab power-cut a1
start_daemon b1
eventually can_recover b1 a1
recover_at b1 --from A sibling
expect_equal "disk of sibling" "$(contents b1 "$IMAGES/sibling.qcow2")" "$sibling"
recover_at b1 --from A web
expect_equal "disk of web" "$(contents b1 "$IMAGES/web.qcow2")" "$before"
