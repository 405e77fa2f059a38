#!/bin/bash
# On a fast link memory goes over several connections. A guest survives an outage and an abort of such a migration.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
image a1 "$IMAGES/db.qcow2"
KNOBS=lifeboat.dirty_kib_s=512 boot_guest a1 db 1 --disk "$IMAGES/db.qcow2"
virsh_at a1 qemu-monitor-command db --hmp 'trace-event multifd_send_thread_start on'
has_threads() { (($(grep -c multifd_send_thread_start "$(host_path a1 /var/log/libvirt/qemu/db.log)") >= $1)); }
configure 10000
# The guest's memory takes minutes at this rate.
lab wan set --rate 2mbit
start_lifeboat
plan
start_evacuation
eventually has_threads 4
lab wan cut
lifeboat cancel --abort
eventually expect_output None virsh_at a1 domjobinfo db
expect_guest_well db 1
lab wan heal
eventually expect_only_at a1 db running

# The hosts have learnt that the link is slow.
for host in a1 b1; do
    stop_daemon $host
    on $host rm -f /var/lib/lifeboat/links.json
done
lab wan set --rate 1gbit
start_lifeboat
evacuate_all
has_threads 8
eventually expect_only_at b1 db running
expect_guest_well db 1
