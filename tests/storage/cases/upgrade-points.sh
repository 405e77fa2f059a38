#!/bin/bash
# The release OLD has kept the points of a raw disk on a whole image. After an upgrade, the VM boots from one without a copy.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
. "$(dirname "$0")/../lib/releases.sh"
lab_up A=a1 B=b1
load_hooks
wrap_qemu_img "while [[ \$* == convert* && -e $SHARED/slow ]]; do sleep 0.1; done"
for host in "${HOSTS[@]}"; do install_release "$host" "$OLD"; done
image a1 "$IMAGES/db.raw" 16M
boot a1 db --disk "$IMAGES/db.raw"
join_cluster
eventually lists a1 db a1
for byte in 1 2 3; do marked_point a1 db $byte --to B --every 1h --keep-recent 9; done
mapfile -t times < <(points_at b1 db)
lifeboat recover db --replace --at "${times[2]}" --yes
eventually has_no_overlay b1 db
whole_images() { on b1 find "$IMAGES" -name '*.whole-*' -exec qemu-img info --output=json {} ';' | jq -rs 'map(.format) | join(" ")'; }
has_images() { expect_equal "whole images" "$(whole_images)" "$1"; } # FORMATS
eventually has_images raw

upgrade b1
upgrade a1
await_cluster
eventually has_images raw
touch "$SHARED/slow"
await_contact
await_rest b1 db
lifeboat recover db --replace --at "${times[0]}" --yes
expect_only_at b1 db running
has_mark b1 "$(disk_of b1 db)" 1
rm "$SHARED/slow"
eventually has_no_overlay b1 db
has_mark b1 "$IMAGES/db.raw" 1
expect_marks b1 db '1 2 3'
