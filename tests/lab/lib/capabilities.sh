# libvirt takes seconds to probe QEMU. Its result is kept from lab to lab; libvirt itself rejects an outdated one.

capabilities_path=var/cache/libvirt/qemu/capabilities

capabilities_cache() { # HOST
    local versions=$lab/hosts/$1/versions
    if [[ -e $versions ]]; then echo "$cache/capabilities-$(<"$versions")"; else echo "$cache/capabilities"; fi
}

capabilities_restore() { # HOST
    local -a files=("$(capabilities_cache "$1")"/*.xml)
    [[ ! -e ${files[0]} ]] || install -D -m 600 -t "$lab/hosts/$1/$capabilities_path" "${files[@]}"
}

capabilities_save() {
    local host file kept emulator
    for host in $(host_names); do
        for file in "$lab/hosts/$host/$capabilities_path"/*.xml; do
            kept=$(capabilities_cache "$host")/${file##*/}
            if [[ ! -e $file ]] || cmp -s "$file" "$kept" || ! grep -q '</qemuCaps>' "$file"; then continue; fi
            # A test may give a host another QEMU than the machine's.
            emulator=$(sed -n 's|.*<emulator>\(.*\)</emulator>.*|\1|p' "$file")
            if [[ ! -e $lab/hosts/$host/versions ]]; then
                if [[ ! -e $emulator ]] || ! grep -q "<qemuctime>$(stat -Lc %Z "$emulator")<" "$file"; then continue; fi
            fi
            install -D -m 644 "$file" "$kept.$$"
            mv "$kept.$$" "$kept"
        done
    done
}
