#!/bin/bash
# A point boots on overlays although its disks have been resized since, and although one was attached only to the running
# guest. Rounds go on meanwhile, and every disk ends with the point's size and contents.
. "$(dirname "$0")/../lib/case.sh"
. "$lib/points.sh"
lab_up A=a1 B=b1
load_hooks
wrap_qemu_img "while [[ \$* == convert*lifeboat-replica-* && -e $SHARED/slow && \$HOSTNAME == b1 ]]; do sleep 0.1; done"
for name in db.qcow2 log.raw live.raw new.qcow2; do image a1 "$IMAGES/$name" 16M; done
boot a1 db --disk "$IMAGES/db.qcow2" --disk "$IMAGES/log.raw"
virsh_at a1 attach-disk db "$IMAGES/live.raw" vdc --live
join_cluster
eventually is_current a1
times=() states=()

digests() { # HOST FILE...
    local file
    for file in "${@:2}"; do
        contents "$1" "$file" | cut -d' ' -f1
        on "$1" qemu-img info -U --output=json "$file" | jq '."virtual-size"'
    done | xargs
}
present() { # HOST
    local -a files
    mapfile -t files < <(virsh_at "$1" domblklist db | grep -o "$IMAGES/\(db\|log\).*")
    digests "$1" "${files[@]}"
}
point() { # MIB BYTE
    local disk
    for disk in vda vdb; do virsh_at a1 blockresize db $disk "$1MiB"; done
    for disk in 0 1; do guest_io a1 db $disk "write -q -P $2 $(($1 - 2))M 2M" flush; done
    guest_io a1 db 2 "write -q -P $2 1M 1M" flush
    protect db --to B --every 1h --keep-recent 9
    times+=("$(latest_point a1 db)") states+=("$(present a1)")
}
go_back() { # INDEX
    touch "$SHARED/slow"
    lifeboat recover db --replace --at "${times[$1]}" --yes
    expect_only_at b1 db running
    expect_equal "the disks" "$(present b1)" "${states[$1]}"
}
expect_replicated() { # STATE
    lifeboat_at b1 protect db --wait
    expect_equal "the new replica" "$(digests a1 "$(replica_file a1 db.qcow2)" "$(replica_file a1 log.raw)")" "$1"
}
expect_merged() { # STATE BYTE
    rm "$SHARED/slow"
    eventually has_no_overlay b1 db
    expect_equal "the merged disks" "$(present b1)" "$1"
    on b1 qemu-io -r -f raw -c "read -q -P $2 1M 1M" "$IMAGES/live.raw"
}

point 16 1
point 32 2
point 24 3
virsh_at a1 attach-disk db "$IMAGES/new.qcow2" vdd --subdriver qcow2 --persistent
point 24 4

echo "== a smaller point"
go_back 0
expect_replicated "${states[0]}"
for disk in 0 1; do guest_io b1 db $disk 'write -q -P 9 3M 1M' flush; done
written=$(present b1)
expect_merged "$written" 1
expect_replicated "$written"

echo "== a larger point, on a whole image"
go_back 1
expect_replicated "${states[1]}"
expect_merged "${states[1]}" 2
expect_replicated "${states[1]}"

echo "== a smaller point whose guest is shut off before the merge"
go_back 0
virsh_at b1 destroy db
expect_merged "${states[0]}" 1
expect_nothing on b1 find "$IMAGES" -name '*.delta' -o -name '*.lifeboat-part'
