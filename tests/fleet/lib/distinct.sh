# shellcheck shell=bash
# Diskless guests that have nothing in common: their memory is random.

DISTINCT_MEMORY_MIB=80

make_random_guest() { # DIRECTORY
    mkdir "$1"
    as --32 -o "$1/kernel.o" "$FLEET/guest/random.S"
    ld -m elf_i386 -n -Ttext 0x100000 -e start -o "$1/kernel" "$1/kernel.o"
}

# Leaves a copy of the guest's memory in $WORK/memory/NAME.
boot_distinct() { # HOST NAME
    lab vm xml "$2" --memory "$DISTINCT_MEMORY_MIB" |
        sed "s|<kernel>[^<]*|<kernel>$CACHE/random/kernel|; /<initrd>/d; /<cmdline>/d" >"$WORK/$2.xml"
    virsh_at "$1" define "$WORK/$2.xml"
    virsh_at "$1" start "$2"
    eventually test -s "$(console "$1" "$2")"
    install -d -o libvirt-qemu "$WORK/memory"
    dump_memory "$1" "$2" "$WORK/memory/$2"
}

dump_memory() { # HOST NAME FILE
    virsh_at "$1" qemu-monitor-command "$2" pmemsave \
        "{\"val\":0,\"size\":$((DISTINCT_MEMORY_MIB << 20)),\"filename\":\"$3\"}" >/dev/null
}

# Only the firmware may be the same in two guests.
require_distinct() {
    "$FLEET/lib/common-pages" 1 "$WORK"/memory/* || fail "the guests have over 1 % of their pages in common"
}

# The guest writes nothing above its stack, which ends at 2 MiB.
check_distinct() { # HOST NAME
    dump_memory "$1" "$2" "$WORK/memory/$2.arrived"
    cmp --ignore-initial=2M "$WORK/memory/$2"{,.arrived} || fail "the memory of $2 changed on its way to $1"
}
