# Guests that number their writes, on the kinds of storage that a migration copies. A case sources this after volumes.sh.

# A thin image with a little data in every 512 MiB after the first, as a file system leaves it.
thin_image() { # HOST FILE GIB
    local part
    on "$1" qemu-img create -q -f qcow2 "$2" "$3G"
    for ((part = 1; part < $3 * 2; part++)); do echo "write -q -P 1 $((part * 512))M 4k"; done |
        on "$1" qemu-io -t unsafe -f qcow2 "$2" >/dev/null
}

# Boots the lab's guest at a1. It writes round the first RING_MIB of each of its WRITTEN disks, which this sets.
boot_writer() { # VM LAYOUT KIB_PER_SECOND
    local file=$IMAGES/$1.qcow2 index
    local -a options=(--disk "$file,cache=none,discard=unmap")
    WRITTEN=1 RING_MIB=8
    case $2 in
        thin) RING_MIB=128 && thin_image a1 "$file" 500 ;;
        raw) on a1 truncate -s 1G "$IMAGES/$1.raw" && options=(--disk "$IMAGES/$1.raw,format=raw,discard=unmap") ;;
        clone)
            on a1 qemu-img create -q -f qcow2 "$IMAGES/$1-base.qcow2" 64M
            on a1 qemu-io -c 'write -q -P 2 8M 16M' "$IMAGES/$1-base.qcow2"
            on a1 qemu-img create -q -f qcow2 -o cluster_size=2M -F qcow2 -b "$IMAGES/$1-base.qcow2" "$file"
            ;;
        several)
            WRITTEN=3 options=()
            for index in 1 2 3; do
                on a1 qemu-img create -q -f qcow2 "$IMAGES/$1-$index.qcow2" 64M
                options+=(--disk "$IMAGES/$1-$index.qcow2,cache=none,discard=unmap")
            done
            ;;
        threads)
            on a1 qemu-img create -q -f qcow2 "$file" 64M
            options=(--iothreads 1 --disk "$file,cache=none,discard=unmap,driver.iothread=1")
            ;;
        volume)
            on a1 qemu-io -f raw -c 'write -q -z 0 32M' "$VOLUME"
            options=(--disk 'source.protocol=nbd,source.name=data,source.host.name=a1,source.host.port=10809,driver.type=raw,cache=none')
            ;;
        device)
            device "$1" a1
            device "$1" b1
            on a1 dd if=/dev/zero of="$IMAGES/$1" bs=1M count=8 conv=fsync status=none
            options=(--disk "type=block,source.dev=$IMAGES/$1,driver.type=raw,cache=none")
            ;;
    esac
    KNOBS="lifeboat.disk_kib=$((RING_MIB * 1024)) lifeboat.write_kib_s=$3 lifeboat.pass_ms=3600000" \
        define_guest a1 "$1" $WRITTEN "${options[@]}"
    [[ $2 != device ]] || policy a1 "$1" '<policy><disk target="vda" storage="copy"/></policy>'
    virsh_at a1 start "$1"
    eventually writes_at a1 "$1"
}

# The number of the last write to a disk that the guest has seen completed on a host.
completed_at() { console "$1" "$2" | sed -n "s/^DISK .* $3 found=.* written=\([0-9]*\)\$/\1/p" | sort -n | tail -n 1 | grep .; } # HOST VM TARGET

writes_at() { # HOST VM
    local before
    before=$(completed_at "$1" "$2" vda)
    sleep 0.5
    (($(completed_at "$1" "$2" vda) > before))
}

# Each write that the guest has completed at FROM is on its disks at TO, or a later one to the same block. The guest
# verifies a block before it overwrites that.
expect_every_write() { # FROM TO VM
    local target image last lost targets=(vda vdb vdc)
    for target in "${targets[@]::WRITTEN}"; do
        last=$(completed_at "$1" "$3" "$target")
        image=$(virsh_at "$2" domblklist "$3" | awk -v target="$target" '$1 == target { print $2 }')
        [[ $image != data ]] || image=$VOLUME
        on "$2" qemu-img dd -U -O raw bs=1M "count=$RING_MIB" "if=$image" "of=$WORK/ring"
        lost=$(LAST=$last BLOCKS=$((RING_MIB * 256)) perl -e '$/ = \4096;
            while (<>) { $lost++ if $. <= $ENV{LAST} && unpack("Q<", $_) < $ENV{LAST} - ($ENV{LAST} - $.) % $ENV{BLOCKS} }
            print $lost + 0' "$WORK/ring")
        expect_equal "blocks of $target that lack one of its $last writes" "$lost" 0
    done
    guest_says "$3" '.corrupt + .panics + .both == 0' 2>/dev/null
}
