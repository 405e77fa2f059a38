# The steps of ./test with the lab's Linux guest, which verifies its memory and its disk.
# shellcheck shell=bash disable=SC2154

console() { echo "/var/log/libvirt/qemu/$1.console"; }

# MEMORY (in MiB), FIRMWARE (an attribute of <os>) and DEVICES add to its hardware. TYPE=qemu emulates its processor.
boot_linux() { # HOST NAME KNOBS
    local file cpu=''
    [[ ${TYPE:-kvm} != kvm ]] || cpu="<cpu mode='host-passthrough'/>"
    for file in vmlinuz initrd; do
        on "$1" "test -e $images/$file" || on "$1" "cat >$images/$file" <"${LIFEBOAT_LAB_CACHE:-/var/cache/lifeboat-lab}/$file"
    done
    on "$1" "qemu-img create -q -f qcow2 $images/$2.qcow2 64M && virsh -q 'define /dev/stdin; start $2'" <<XML
<domain type='${TYPE:-kvm}'>
  <name>$2</name>
  <memory unit='MiB'>${MEMORY:-128}</memory>
  $cpu
  <features><acpi/><apic/></features>
  <os ${FIRMWARE:-}>
    <type arch='x86_64' machine='pc'>hvm</type>
    <kernel>$images/vmlinuz</kernel>
    <initrd>$images/initrd</initrd>
    <cmdline>console=ttyS0 quiet lifeboat.disks=1 $3</cmdline>
  </os>
  <devices>
    <disk type='file'>
      <driver name='qemu' type='qcow2'/><source file='$images/$2.qcow2'/><target dev='vda' bus='virtio'/>
    </disk>
    <serial type='file'><source path='$(console "$2")' append='on'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
    ${DEVICES:-}
  </devices>
</domain>
XML
    check_linux "$1" "$2" 1
}

check_linux() { # HOST NAME BOOTS_ON_THIS_HOST
    wait_until 400 "$2 verifies itself on $1" on "$1" "test \$(grep -cE '^(OK|CORRUPT)' $(console "$2")) -ge 2"
    on "$1" "cat $(console "$2")" >"$work/console"
    ! grep CORRUPT "$work/console" || fail "$2 is corrupt on $1"
    [[ $(grep -c ^BOOT "$work/console") == "$3" ]] || fail "$2 has not booted $3 times on $1"
    check_confined "$1" "$2"
}

last_write() { # HOST NAME found|written
    on "$1" "cat $(console "$2")" | sed -n "s/^DISK.* $3=\([0-9]*\).*/\1/p" | sort -n | tail -n 1
}

# The guest rewrites its memory faster than the ceiling lets it be sent, and may not be paused for longer instead.
throttle_linux() {
    boot_linux h1 busy 'lifeboat.fill_kib=16384 lifeboat.dirty_kib_s=32768 lifeboat.pass_ms=1000'
    on h1 'lifeboat policy busy --max-downtime 500ms --max-downtime-escalated 500ms'
    on h1 "virsh -q qemu-monitor-command busy --hmp 'trace-event cpu_throttle_set on'"
    on h1 'lifeboat evacuate --from a --to b --yes --detach && lifeboat adjust --ceiling 32Mbit/s'
    wait_until 900 "the guest leaves h1" on h1 'virsh list --all --name >left && ! grep busy left'
    on h1 'lifeboat report'
    on h1 'grep cpu_throttle_set /var/log/libvirt/qemu/busy.log' || fail "the guest was not throttled"
    check_linux h2 busy 0
    on h2 'virsh -q destroy busy'
}

# Plain virsh moves this guest in one attempt, however slow the hosts are.
move_quiet_linux() {
    boot_linux h1 quiet 'lifeboat.fill_kib=16384 lifeboat.dirty_kib_s=128'
    on h1 'lifeboat protect quiet --to b --every 1h --wait && lifeboat evacuate --from a --to b --vm quiet --yes'
    on h1 'lifeboat report --json' | jq -e '[.arrived[].attempts] == [1]' || fail "the guest took several attempts"
    check_linux h2 quiet 0
    on h2 'virsh -q destroy quiet'
}

protect_linux() {
    boot_linux h2 db lifeboat.fill_kib=1024
    on h2 'lifeboat protect db --to a --every 1h --wait'
    replicated_write=$(last_write h2 db written)
    on h2 'lifeboat protect db --wait --json' | jq -e '.replicas[0].last_round.compared == false' ||
        fail "the guest's writes were not tracked"
}

recover_linux() {
    on h1 'lifeboat recover --from b --source-is-off db'
    check_linux h1 db 1
    (($(last_write h1 db found) >= replicated_write)) || fail "the recovered guest lacks write $replicated_write"
    on h1 'virsh -q destroy db'
}
