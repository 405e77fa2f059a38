# shellcheck shell=bash
# A Debian guest as a libvirt domain.

debian_xml() { # NAME DISK
    cat <<XML
<domain type='qemu'>
  <name>$1</name>
  <uuid>$(uuid_of "$1")</uuid>
  <memory unit='MiB'>$DEBIAN_MEMORY_MIB</memory>
  <vcpu>1</vcpu>
  <os>
    <type arch='x86_64' machine='pc'>hvm</type>
    <kernel>$CACHE/boot/vmlinuz</kernel>
    <initrd>$CACHE/boot/initrd</initrd>
    <cmdline>console=ttyS0 quiet rw systemd.show_status=no systemd.default_timeout_start_sec=$PATIENCE</cmdline>
  </os>
  <features><acpi/><apic/></features>
  <devices>
    <controller type='usb' model='none'/>
    <serial type='file'><source path='/var/log/libvirt/console/$1.log' append='on'/></serial>
    <memballoon model='none'/>
    <disk type='file' device='disk'>
      <driver name='qemu' type='raw' cache='none'/>
      <source file='$2'/>
      <target dev='vda' bus='virtio'/>
    </disk>
  </devices>
</domain>
XML
}

# Boots the guest, and leaves its memory in `state` and its READY line in `usage`.
save_debian() { # NAME DIRECTORY
    virsh_at a1 create /dev/stdin <<<"$(debian_xml "$1" "$2/disk.raw")"
    eventually has_served a1 "$1" 3
    virsh_at a1 save "$1" "$2/state"
    grep -a '^READY' "$(console a1 "$1")" | tr -d '\r' >"$2/usage"
}

describe_debian() { # NAME
    awk -v name="$1" '{
        printf "%s: own data is %d of %d MiB of used memory (%.0f %%), and %d of %d MiB of used disk (%.0f %%)\n",
            name, $2 / 1024, $3 / 1024, 100 * $2 / $3, $4 / 1024, $5 / 1024, 100 * $4 / $5
    }' "$CACHE/$1/usage"
}

# Resumes the saved guest on a copy of its disk.
restore_debian() { # HOST NAME DISK
    local xml=$WORK/$2.xml
    on "$1" cp --sparse=always "$CACHE/$2/disk.raw" "$3"
    virsh_at "$1" save-image-dumpxml "$CACHE/$2/state" | sed "s|<source file='[^']*'|<source file='$3'|" >"$xml"
    virsh_at "$1" define "$xml"
    virsh_at "$1" restore "$CACHE/$2/state" --xml "$xml"
}

# Whether both services have answered that often on this host.
has_served() { # HOST NAME TIMES
    (($(grep -ac '^SERVED file' "$(console "$1" "$2")") >= $3))
}

# Fails unless the services answer with the guest's own data, and its disk holds its web files.
check_debian() { # HOST NAME DISK
    local expected=$CACHE/$2/expected wrong
    # The first answer may have been computed before the migration.
    PATIENCE=120 eventually has_served "$1" "$2" 2
    wrong=$(sed -n 's/^SERVED \(.*\)\r$/\1/p' "$(console "$1" "$2")" | { grep -vxFf "$expected" || (($? == 1)); }) ||
        fail "the answers of $2 on $1 cannot be compared"
    [[ -z $wrong ]] || fail "$2 gave wrong answers on $1: $wrong"
    mkdir "$WORK/$2"
    on "$1" debugfs -c -R "rdump /srv/www $WORK/$2" "$3" 2>/dev/null
    awk '$1 == "file" { print $3 "  " $2 }' "$expected" | env -C "$WORK/$2/www" md5sum --check --quiet ||
        fail "the disk of $2 on $1 does not hold its web files"
}
