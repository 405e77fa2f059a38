# VMs whose disks are volumes of their site, and a manager's libvirt calls without the manager.

# Serves a new raw file from a host, as the site's storage would. Its data is random.
nbd_volume() { # HOST MIB [MIB_OF_DATA]
    image "$1" "$VOLUME_FILE" "$2M" "${3:-2}"
    on "$1" sync "$VOLUME_FILE" "${VOLUME_FILE%/*}"
    VOLUME=nbd://$1/data
    VOLUME_XML="<source protocol='nbd' name='data'><host name='$1' port='10809'/></source>"
    serve_volume "$1"
}
VOLUME_FILE=/var/lib/libvirt/storage/data.raw

serve_volume() { # HOST
    lab spawn "$1" nbd -- qemu-nbd --persistent --shared 16 --discard unmap -f raw -x data "$VOLUME_FILE"
    eventually on "$1" qemu-img info "$VOLUME"
}

# Writes $SHARED/NAME.xml, for a VM without a system whose first disk is the volume in $VOLUME_XML.
volume_xml() { # NAME [DEVICE_XML]
    cat >"$SHARED/$1.xml" <<XML
<domain type='qemu'>
<name>$1</name>
<uuid>$(</proc/sys/kernel/random/uuid)</uuid><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features>
<devices><controller type='usb' model='none'/><memballoon model='none'/>
<disk type='${VOLUME_TYPE:-network}' device='disk'><driver type='${VOLUME_FORMAT:-raw}' cache='none'/>$VOLUME_XML<target dev='vda' bus='virtio'/></disk>
${2:-}</devices></domain>
XML
}

volume_has_mark() { on "$1" qemu-io -r -U -f "${VOLUME_FORMAT:-raw}" -c "read -q -P $2 ${3:-8M} 1M" "$VOLUME"; } # HOST BYTE [OFFSET]
guest_has_mark() { guest_io "$1" "$2" "${4:-0}" "read -q -P $3 8M 1M"; } # HOST VM BYTE [DISK_NUMBER]
is_transient() { expect_output 'Persistent:     no' virsh_at "$1" dominfo "$2"; } # HOST VM
has_no_stored_definition() { on "$1" test ! -e "/etc/libvirt/qemu/$2.xml"; } # HOST VM

attribute() { virsh_at "$1" dumpxml "$2" --xpath "${@:3}" | cut -d'"' -f2; } # HOST VM XPATH [FLAG]

# Both definitions name the volume, and nothing of the VM's time away.
is_on_volume() { # HOST VM
    local flag
    for flag in --security-info --inactive; do
        expect_equal "type of the disk" "$(attribute "$1" "$2" "//disk[target/@dev='${3:-vda}']/@type" $flag)" "${VOLUME_TYPE:-network}"
        expect_no_output urn:lifeboat:home virsh_at "$1" dumpxml "$2" $flag
        expect_no_output lifeboat-overlay virsh_at "$1" dumpxml "$2" $flag
    done
}

is_on_file() { # HOST VM
    expect_output .raw disk_of "$@"
    expect_no_output lifeboat-overlay virsh_at "$1" dumpxml "$2"
    expect_no_output secret virsh_at "$1" dumpxml "$2"
}

# Waits until the hosts that are named have a shared setting.
share() { # SETTING HOST...
    local host
    lifeboat_at "$2" config set "$1"
    for host in "${@:2}"; do eventually expect_output "${1#*=}" lifeboat_at "$host" config show; done
}

sent_kib() { lab wan stats | jq '(.A.out_bytes + .B.out_bytes) / 1024 | floor'; }
has_sent() { (($(sent_kib) > $1)); } # KIB

# What a manager does to start a VM: it knows only its own definition.
redefine() { # HOST VM
    [[ -z $(state "$1" "$2") ]] || virsh_at "$1" destroy "$2" || true
    [[ -z $(state "$1" "$2") ]] || virsh_at "$1" undefine "$2"
    virsh_at "$1" "define $SHARED/$2.xml; start $2"
}

expect_manager_refused() { # HOST VM TEXT
    expect_refusal "$3" virsh_at "$1" create "$SHARED/$2.xml"
}

is_plugged() { expect_output "master $3 " on "$1" ip link show "$2"; } # HOST TAP BRIDGE
has_priority() { says "$1" vms "any(.[]; .name == \"$2\" and .host == \"$1\" and .priority == $3)"; } # HOST VM PRIORITY
