#!/bin/bash
# An evacuating guest keeps writing to its volume. Whatever fails on the way, each write is on that volume or at the
# destination, and a guest that writes faster than the link still leaves.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
load_hooks
nbd_volume a2 96 0
image a1 "$IMAGES/log.qcow2" 8M 0
on_volume=source.protocol=nbd,source.name=data,source.host.name=a2,source.host.port=10809,driver.type=raw,cache=none
KNOBS='lifeboat.write_kib_s=200' boot_guest a1 db 2 --disk "$on_volume" --disk "$IMAGES/log.qcow2,iotune.total_iops_sec=900"
join_cluster
share site.A.storage.evacuate=all a1 a2 b1
protect db --to B --every 5s
defined_limits=$(virsh_at a1 'blkdeviotune db vda; blkdeviotune db vdb')

write() { guest_io "$1" db 0 "write -q -P $2 80M 1M" flush; } # HOST BYTE
has_written() { guest_io "$1" db 0 "read -q -P $2 80M 1M"; }  # HOST BYTE
qmp() { virsh_at a1 qemu-monitor-command db "{\"execute\":\"$1\"}"; }
is_left_alone() {
    expect_only_at a1 db running
    expect_no_output lifeboat-interim qmp query-named-block-nodes
    expect_equal limits "$(virsh_at a1 'blkdeviotune db vda; blkdeviotune db vdb')" "$defined_limits"
}

for victim in a1 b1; do
    echo "== the daemon of $victim dies while the guest waits for its last batch"
    hold a1 last-batch
    lifeboat evacuate --from a1 --to B --yes --detach
    await_held a1 last-batch
    is_on_volume a1 db
    lab kill $victim lifeboat KILL
    lifeboat_at a2 cancel
    release a1 last-batch
    eventually expect_state a1 db running
    start_daemon $victim
    await_cluster
    eventually is_left_alone
    expect_guest_well db 1
    await_replica a1 db
done

echo '== a guest that outwrites the link'
busy_file=${VOLUME_FILE%/*}/busy.raw
on a2 truncate -s 32M "$busy_file"
lab spawn a2 busy -- qemu-nbd --persistent --shared 16 -p 10810 -f raw -x data "$busy_file"
eventually on a2 qemu-img info nbd://a2:10810/data
KNOBS='lifeboat.disk_kib=32768 lifeboat.write_kib_s=20480' boot_guest a1 busy 1 --disk "${on_volume/10809/10810}"
eventually lists a1 busy a1
protect busy --to B --every 1h
lab wan set --rate 40mbit
lifeboat evacuate --from a1 --to B --vm busy --yes
expect_guest_well busy 1
eventually is_on_file b1 busy
expect_output 'write_bytes_sec: 0' virsh_at b1 blkdeviotune busy vda
virsh_at b1 destroy busy
lab wan set --rate 400mbit
lifeboat cancel "$(lifeboat report --json | jq -r .evacuation.id)"

echo '== there and back'
write a1 3
lifeboat evacuate --from a1 --to B --yes
expect_guest_well db 1
eventually is_on_file b1 db
has_written b1 3
expect_equal limits "$(virsh_at b1 'blkdeviotune db vda; blkdeviotune db vdb')" "$defined_limits"
eventually is_current b1
lifeboat_at b1 restore --yes
expect_guest_well db 1
await_replica a1 db

echo '== the site is lost on the way, and the replica has a point from during the migration'
# On a busy machine, reading the writes of a faster guest takes longer than the guest may be held back.
eventually has_no_overlay a1 db
virsh_at a1 dumpxml db --inactive | sed 's/write_kib_s=200/write_kib_s=16/' | virsh_at a1 define /dev/stdin
virsh_at a1 'destroy db; start db'
expect_guest_well db 2
protect db
eventually is_current a1
lab wan set --rate 8mbit
# The migration must not end before the site does.
hold a1 last-batch
lifeboat evacuate --from a1 --to B --yes --detach
eventually virsh_at b1 domstate db
write a1 4
volume_has_mark a2 4 80M
written=$SECONDS newest=$(last_write db vdb)
has_later_point() { replica_says db ".[0].age_s + 2 < $((SECONDS - written))"; }
eventually has_later_point
lose b1 a1 a2
lab wan set --rate 400mbit
forget_consoles db
recover_at b1 --from A
has_written b1 4
expect_recovery_point db "$newest"
