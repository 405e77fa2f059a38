#!/bin/bash
# The source's libvirtd is killed while the link is cut, and the data of a running guest's disk waits in the carrier.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
image a1 "$IMAGES/db.raw" 64M 48
boot a1 db --disk "$IMAGES/db.raw,format=raw"
configure 40
start_lifeboat
remember a1
plan
start_evacuation

is_copying() { (($(sent_mib) >= 8)); }
eventually is_copying
# The cut keeps writes in the carrier. The daemon is stopped so that it cannot ask libvirt before that begins to wait.
lab wan cut
lab kill a1 lifeboat STOP
lab libvirtd a1 kill
eventually test -e "$(host_path a1 /spawn/libvirtd.exit)"
lab libvirtd a1 start
sleep 4 # The bandwidth lease runs out.
lab kill a1 lifeboat CONT
lab wan heal
expect_arrived b1 db
