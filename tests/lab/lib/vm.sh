# Virtual machines: our own tiny guest under TCG, the least devices, a console in a file.

vm_command() {
    local command=${1:-}
    (($# == 0)) || shift
    case $command in
        define | start | boot | xml) "vm_$command" "$@" ;;
        uuid) uuid_of "vm ${1:?name}" ;;
        *) fail "usage: lab vm define|start|boot|xml|uuid; see: lab help" ;;
    esac
}

# KiB per second from 512, 512KiB/s or 2MB/s.
parse_dirty() {
    case $1 in
        *MB/s) echo $((${1%MB/s} * 1000 * 1000 / 1024)) ;;
        *KiB/s) echo "${1%KiB/s}" ;;
        *[!0-9]*) fail "a dirty rate is e.g. 2MB/s, or a number of KiB/s; got $1" ;;
        *) echo "$1" ;;
    esac
}

# Parses NAME [options], and calls a function that reads them from these variables.
with_vm_options() {
    local action=$1 verify='' disk_set=1 write=32 image disk_knobs=''
    shift
    local name=${1:-} memory=128 fill='' set='' dirty=0 beat=1000 pass=5000 disk='' policy=''
    [[ $name =~ ^[A-Za-z0-9._-]+$ ]] || fail "a VM needs a name of letters, digits, dots and dashes"
    shift
    while (($#)); do
        case $1 in
            --memory) memory=$(argument "$@") ;;
            --fill) fill=$(argument "$@") ;;
            --set) set=$(argument "$@") ;;
            --dirty) dirty=$(parse_dirty "$(argument "$@")") ;;
            --beat) beat=$(argument "$@") ;;
            --pass) pass=$(argument "$@") ;;
            --disk) disk=$(argument "$@") ;;
            --verify) verify=$(argument "$@") ;;
            --disk-set) disk_set=$(argument "$@") ;;
            --write) write=$(parse_dirty "$(argument "$@")") ;;
            --*) policy+=" ${1#--}=\"$(argument "$@")\"" ;;
            *) fail "unknown option $1; see: lab help" ;;
        esac
        shift 2
    done
    fill=${fill:-$((memory - 64))}
    set=${set:-$fill}
    case $verify in
        '' | local) image=/var/lib/libvirt/images/$name.img ;;
        shared) image=$lab/shared-images/$name.img ;;
        *) fail "--verify is local or shared; got $verify" ;;
    esac
    if [[ -n $verify ]]; then
        ((${disk:-0} >= disk_set)) || fail "--verify needs a --disk of at least $disk_set MiB"
        disk_knobs=" lifeboat.disks=1 lifeboat.disk_kib=$((disk_set * 1024)) lifeboat.write_kib_s=$write"
    fi
    "$action"
}

vm_xml() {
    with_vm_options vm_print_xml "$@"
}

vm_print_xml() {
    local emulator=$cache/emulator
    # libvirt takes seconds to probe a further emulator, and only a busy guest is throttled.
    ((dirty > 4096)) || emulator=$(command -v qemu-system-x86_64)
    cat <<XML
<domain type='qemu'>
  <name>$name</name>
  <uuid>$(uuid_of "vm $name")</uuid>
  <metadata>
    <lifeboat:policy xmlns:lifeboat='urn:lifeboat:domain:1'$policy/>
  </metadata>
  <memory unit='MiB'>$memory</memory>
  <vcpu>1</vcpu>
  <os>
    <type arch='x86_64' machine='pc'>hvm</type>
    <kernel>$cache/vmlinuz</kernel>
    <initrd>$cache/initrd</initrd>
    <cmdline>console=ttyS0 quiet cryptomgr.notests panic=1 lifeboat.fill_kib=$((fill * 1024)) lifeboat.set_kib=$((set * 1024)) lifeboat.dirty_kib_s=$dirty lifeboat.beat_ms=$beat lifeboat.pass_ms=$pass$disk_knobs</cmdline>
  </os>
  <features><acpi/><apic/></features>
  <clock offset='utc'/>
  <on_crash>destroy</on_crash>
  <devices>
    <emulator>$emulator</emulator>
    <controller type='usb' model='none'/>
    <serial type='file'>
      <source path='/var/log/libvirt/console/$name.log' append='on'/>
      <target port='0'/>
    </serial>
    <memballoon model='none'/>
$(vm_disk_xml)
  </devices>
</domain>
XML
}

vm_disk_xml() {
    [[ -n $disk ]] || return 0
    cat <<XML
    <disk type='file' device='disk'>
      <driver name='qemu' type='raw' cache='none'/>
      <source file='$image'/>
      <target dev='vda' bus='virtio'/>
    </disk>
XML
}

vm_define() {
    local host=${1:-} xml
    require_host "$host"
    shift
    xml=$(vm_xml "$@")
    with_vm_options vm_make_disk "$@"
    host_enter "$host" virsh -q -c qemu:///system define /dev/stdin <<<"$xml" >&2
}

vm_make_disk() {
    [[ -n $disk ]] || return 0
    local file=$image
    [[ $verify == shared ]] || file=$lab/hosts/$host$image
    mkdir -p "${file%/*}"
    head -c "${disk}M" /dev/urandom >"$file"
    [[ -z $verify ]] || dd if=/dev/zero of="$file" bs=1M count="$disk_set" conv=notrunc status=none
}

vm_start() {
    require_host "${1:-}"
    host_enter "$1" virsh -q -c qemu:///system start "${2:?name}" >&2
}

vm_boot() {
    local host=${1:-} name=${2:-}
    vm_define "$@"
    vm_start "$host" "$name"
    wait_until 120 "first heartbeat of $name on $host" grep -q ^BEAT "$(console_file "$host" "$name")"
}
