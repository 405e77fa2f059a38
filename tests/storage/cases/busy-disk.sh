#!/bin/bash
# A guest that writes to its disk faster than the link carries still arrives, with every write.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
on a1 qemu-img create -q -f raw "$IMAGES/busy.raw" 32M
KNOBS='lifeboat.disk_kib=32768 lifeboat.write_kib_s=20480' boot_guest a1 busy 1 --disk "$IMAGES/busy.raw,format=raw"
configure 40
start_lifeboat
evacuate_all
eventually expect_only_at b1 busy running
expect_guest_well busy 1
