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
# b1 receives nothing after the next 60 MiB.
on b1 iptables-legacy -w -A INPUT -i eth0 -m quota --quota $((60 << 20)) -j ACCEPT
on b1 iptables-legacy -w -A INPUT -i eth0 -j DROP
start_evacuation

is_half_way() { (($(du -m "$(host_path b1 "$IMAGES/.archive.raw.lifeboat-part")" | cut -f1) >= 48)); }
eventually is_half_way
lab kill b1 lifeboat KILL
eventually test -e "$(host_path b1 /spawn/lifeboat.exit)"
expect_exit 1 on b1 test -e "$IMAGES/archive.raw"
on b1 iptables-legacy -w -F INPUT
start_daemon b1
expect_arrived b1 archive
expect_below "MiB sent for a disk of 96" "$(sent_mib)" 130
