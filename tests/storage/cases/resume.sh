#!/bin/bash
# The destination's daemon is killed in the middle of a file copy. What had arrived is not sent again.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 lab_up A=a1 B=b1
image a1 "$IMAGES/archive.raw" 128M 96
define a1 archive --disk "$IMAGES/archive.raw,format=raw"
configure 80
start_lifeboat
remember a1
plan
start_evacuation

is_half_way() { (($(du -m "$(host_path b1 "$IMAGES/.archive.raw.lifeboat-part")" | cut -f1) >= 48)); }
eventually is_half_way
lab kill b1 lifeboat KILL
eventually test -e "$(host_path b1 /spawn/lifeboat.exit)"
expect_exit 1 on b1 test -e "$IMAGES/archive.raw"
start_daemon b1
expect_arrived b1 archive
expect_below "MiB sent for a disk of 96" "$(sent_mib)" 130
