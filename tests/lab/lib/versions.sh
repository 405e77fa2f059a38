# Hosts with the libvirt and QEMU of another Debian suite, or with a libvirt that speaks another language.

# Writes the script that host-init runs at each boot. VERSIONS is a suite, or LIBVIRT_SUITE/QEMU_SUITE.
versions_give() { # HOST=VERSIONS
    local host=${1%%=*} versions=${1#*=} libvirt qemu layers='' directory
    require_host "$host"
    [[ $versions != machine ]] || return 0
    libvirt=$("${here:?}/unpack" "${versions%/*}")
    qemu=$("$here/unpack" "${versions#*/}")
    [[ $libvirt == "$qemu" ]] || layers=$qemu/libraries/usr:
    {
        echo "mount -t overlay -o lowerdir=$libvirt/libvirt/usr:$qemu/qemu/usr:$libvirt/libraries/usr:$layers/usr overlay /usr"
        # The modules, CPU maps and firmware of two versions must not mix.
        for directory in "$libvirt"/libvirt/usr/{lib/x86_64-linux-gnu,share}/libvirt \
            "$qemu"/qemu/usr/{lib/x86_64-linux-gnu/qemu,share/qemu/firmware,share/OVMF}; do
            [[ ! -d $directory ]] || echo "mount --bind $directory /usr/${directory##*/usr/}"
        done
    } >"${lab:?}/hosts/$host/mounts"
    echo "${versions/\//+}" >"$lab/hosts/$host/versions"
}

# As systemd does on a host that was installed in that language. Only some suites have libvirt's translations.
versions_translate() { # HOST=LOCALE
    local host=${1%%=*} locale=${1#*=}.utf8
    require_host "$host"
    mkdir -p "$lab/locales"
    cp -rT /usr/lib/locale/C.utf8 "$lab/locales/$locale"
    printf '%s\n' "LOCPATH=$lab/locales" "LC_ALL=$locale" >"$lab/hosts/$host/environment"
}
