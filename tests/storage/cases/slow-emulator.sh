#!/bin/bash
# A destination that takes 40 s to start QEMU is not a stalled migration.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export EMULATORS='"/var/lib/libvirt/slow-qemu"'
emulator=/var/lib/libvirt/slow-qemu
for host in a1 b1; do
    install -m 755 /dev/stdin "$(host_path $host $emulator)" <<SCRIPT
#!/bin/bash
[[ \$* != *-incoming* ]] || sleep 40
exec $(command -v qemu-system-x86_64) "\$@"
SCRIPT
done
image a1 "$IMAGES/web.qcow2"
boot a1 web --disk "$IMAGES/web.qcow2" --xml ./devices/emulator=$emulator
start_lifeboat
remember a1
evacuate_all
expect_json report '[.arrived[].attempts] == [1] and .measures.total_ms >= 40000'
expect_equal "starts of QEMU at b1" "$(on b1 grep -c ': starting up' /var/log/libvirt/qemu/web.log)" 1
expect_arrived b1 web
