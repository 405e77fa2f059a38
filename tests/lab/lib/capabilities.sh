# libvirt takes seconds to probe QEMU. Its result is kept from lab to lab; libvirt itself rejects an outdated one.

capabilities_path=var/cache/libvirt/qemu/capabilities

capabilities_restore() { # HOST
    local -a files=("$cache"/capabilities/*.xml)
    [[ ! -e ${files[0]} ]] || install -D -m 600 -t "$lab/hosts/$1/$capabilities_path" "${files[@]}"
}

capabilities_save() {
    local file kept emulator
    for file in "$lab"/hosts/*/"$capabilities_path"/*.xml; do
        kept=$cache/capabilities/${file##*/}
        if [[ ! -e $file ]] || cmp -s "$file" "$kept" || ! grep -q '</qemuCaps>' "$file"; then continue; fi
        # A test may give a host another QEMU than the machine's.
        emulator=$(sed -n 's|.*<emulator>\(.*\)</emulator>.*|\1|p' "$file")
        if [[ ! -e $emulator ]] || ! grep -q "<qemuctime>$(stat -Lc %Z "$emulator")<" "$file"; then continue; fi
        install -D -m 644 "$file" "$kept.$$"
        mv "$kept.$$" "$kept"
    done
}
