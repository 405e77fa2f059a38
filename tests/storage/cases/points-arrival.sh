#!/bin/bash
# A VM arrives on its replica, where a second copy of its disk has no room. Its earlier points stay, and the guest runs on
# its overlay until there is room. Another VM that would fit only without those points is refused.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
limit_space b1 96
MIB_OF_DATA=16 tiny_vm a1 db
MIB_OF_DATA=12 tiny_vm a1 other
start_lifeboat
eventually is_current a1
for byte in 1 2 3; do
    guest_io a1 db 0 "write -q -P $byte 1M 4M"
    marked_point a1 db $byte --to B --every 1h --keep-recent 9
done
earlier=$(points_at b1 db)
on b1 fallocate -l $(($(on b1 df -m --output=avail "$IMAGES" | tail -n 1) - 12))M "$IMAGES/ballast"
has_all_points() { expect_nothing comm -23 <(echo "$earlier") <(points_at b1 db); }

plan
expect_blocked other no-space
lifeboat evacuate db --to B --yes
eventually doctor_says b1 'cannot be copied off its disks: not enough disk space'
has_all_points
expect_output lifeboat-overlay virsh_at b1 domblklist db

on b1 rm "$IMAGES/ballast"
eventually has_no_overlay b1 db
has_all_points
