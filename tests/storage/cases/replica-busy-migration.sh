#!/bin/bash
# A guest that never stops writing keeps getting recovery points in a long live migration, however much it has written.
# They go on in the attempt that follows a restart of either daemon. A cut link does not stall it, and its I/O limits are as before afterwards.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
on a1 qemu-img create -q -f qcow2 "$IMAGES/db.qcow2" 4T
image a1 "$IMAGES/log.raw" 8M 0
KNOBS='lifeboat.fill_kib=400000 lifeboat.pass_ms=10000 lifeboat.write_kib_s=80' MEMORY=520 \
    boot_guest a1 db 2 --disk "$IMAGES/db.qcow2" --disk "$IMAGES/log.raw,iotune.total_iops_sec=900,iotune.read_bytes_sec=90000000"
# A capture holds the guest's writes for at most this long. The default is too short for a machine that runs other cases.
policy a1 db '<policy max-downtime-ms="800"/>'
join_cluster
protect db --to B --every 5s
limits() { virsh_at "$1" 'blkdeviotune db vda; blkdeviotune db vdb'; } # HOST
defined_limits=$(limits a1)
set_rate() { lifeboat config set "link.A.B.ceiling=$1Mbit/s" "link.B.A.ceiling=$1Mbit/s"; } # MBIT_PER_SECOND
qmp() { virsh_at a1 qemu-monitor-command db "$1"; }

keep_writing() { # HOST
    local script
    script=$(for _ in {1..200}; do guest_commands db 0 'aio_write -q -P 9 16M 4k' | sed -n 1p; done)
    while [[ -e $WORK/busy ]]; do virsh_at "$1" "${script//$'\n'/;}" >/dev/null 2>&1 || sleep 0.1; done
}
begin() { # HOST
    set_rate 16
    start_evacuation
    eventually sends_memory "$1" db
    touch "$WORK/busy"
    keep_writing "$1" &
}
rest() { rm "$WORK/busy" && wait "$!"; }
# A point is dated by its arrival, a moment after its capture.
has_point_after() { replica_says db ".[0].age_s + 3 < $((SECONDS - $1))"; } # SECONDS
await_point() { eventually has_point_after "$SECONDS"; }

echo "== a cut link, a daemon that dies while it holds the guest's writes, and a cancelled migration"
begin a1
await_point
eventually expect_output 999999999 limits a1
lab wan cut
sleep 6
for _ in 1 2 3; do
    writes=$(lab check db | jq .disk_writes)
    PATIENCE=3 eventually guest_says db ".disk_writes > $writes + 10"
done
lab wan heal
eventually sends_memory a1 db
await_point
rest
lab kill a1 lifeboat KILL
qmp '{"execute":"block_set_io_throttle","arguments":{"id":"/machine/peripheral/virtio-disk1/virtio-backend",
    "bps":0,"bps_rd":0,"bps_wr":0,"iops":0,"iops_rd":0,"iops_wr":1}}'
start_daemon a1
is_released() { qmp '{"execute":"query-block"}' | jq -e 'all(.return[]; .inserted.iops_wr != 1)'; }
eventually is_released
eventually sends_memory a1 db
await_point
lifeboat cancel "$(lifeboat status --json | jq -er '.evacuations[0].id')"
virsh_at a1 domjobabort db
has_defined_limits() { expect_equal "I/O limits" "$(limits a1)" "$defined_limits"; }
eventually has_defined_limits
set_rate 400
await_replica a1 db
protect db --verify
expect_round '.repaired_bytes == 0'

echo "== a migration that completes"
eventually is_ready b1
begin a1
await_point
stop_daemon b1
start_daemon b1
await_point
rest
set_rate 400
lifeboat report --follow
eventually lists b1 db b1
expect_guest_well db 1
eventually has_no_overlay b1 db
expect_equal "I/O limits" "$(limits b1)" "$defined_limits"
lifeboat report --json >"$WORK/report.json"
expect_json report '.arrived[0].attempts == 2'

echo "== a source that loses power"
turn_around
protect db
begin b1
# The memory now takes half an hour. At a switchover, QEMU would abort on the writes that come through its monitor.
virsh_at b1 qemu-monitor-command db '{"execute":"migrate-set-parameters","arguments":{"max-bandwidth":200000}}' | jq -e .return
guest_io b1 db 0 'write -q -P 2 3G 8M'
await_point
guest_io b1 db 0 'write -q -P 1 1G 700M' 'write -q -z 1100M 100M'
# The carrier sends even identical pages at no more than 8 times a stream's share, and three streams share 2 MB/s.
PATIENCE=400 await_point
mark b1 db 7
await_point
sends_memory b1 db
lose a1 b1
rest
# The lab would count the lost writes as corruption.
guest_says db '.corrupt + .panics + .both == 0'
forget_consoles db
recover_at a1 --from B
expect_guest_well db 1
disk=$(disk_of a1 db)
has_mark a1 "$disk" 7
on a1 qemu-io -r -U -c 'read -q -P 1 1G 76M' -c 'read -q -P 0 1100M 100M' -c 'read -q -P 1 1200M 524M' -c 'read -q -P 2 3G 8M' "$disk"
