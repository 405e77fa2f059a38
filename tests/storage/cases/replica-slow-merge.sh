#!/bin/bash
# A migration waits for as long as its destination makes progress with the merge of the last round. That takes longer here
# than a destination may be silent.
PATIENCE=400
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
load_hooks
wrap_qemu_img "[[ \$1 != commit || ! -e $SHARED/slow ]] || { rm $SHARED/slow; set -- commit -r 52k \"\${@:2}\"; }"
local_vm a1 db
start_lifeboat
protect_once a1 B db
# qemu-img sleeps only between extents. It would write a single extent at once, and then make no progress for minutes.
head -c 256k /dev/urandom >"$SHARED/noise"
mapfile -t writes < <(seq -f "write -q -s $SHARED/noise %.0fk 256k" 8192 512 24064)
guest_io a1 db 0 "${writes[@]}"
remember a1
touch "$SHARED/slow"
began=$SECONDS
evacuate_all
expect_below "seconds that make a test" 125 $((SECONDS - began))
expect_json report '.arrived[0].attempts == 1'
expect_intact b1 db
