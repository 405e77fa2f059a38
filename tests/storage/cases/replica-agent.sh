#!/bin/bash
# A guest agent freezes the file system for a recovery point, and the guest is thawed even if the daemon dies
# meanwhile. The disk is a pool volume, and stays one through an evacuation and a recovery.
. "$(dirname "$0")/../lib/case.sh"
"$lib/../../lab/install-agent-guest" "$GUEST/agent"
lab_up A=a1 B=b1
mke2fs -q -t ext4 "$WORK/disk" 32M
on a1 qemu-img convert -f raw -O qcow2 "$WORK/disk" "$IMAGES/db.qcow2"
boot a1 db --memory 160 --controller usb,model=none --disk source.pool=default,source.volume=db.qcow2,driver.type=qcow2 \
    --boot "kernel=$GUEST/agent/vmlinuz,initrd=$GUEST/agent/initrd,kernel_args=console=ttyS0 quiet" \
    --serial file,path=/var/log/libvirt/console/db.log --xml ./devices/serial/source/@append=on

said() { tr -d '\r' <"$(host_path "$1" /var/log/libvirt/console/db.log)" | awk -v word="$2" '$1 == word { last = $2 } END { print last }'; } # HOST WORD
writes_past() { (($(said "$1" WROTE) + 0 > $2)); } # HOST LINE
hook_ran() { [[ $(said "$1" HOOK) == "$2" ]]; }    # HOST freeze|thaw

expect_thawed() { # HOST
    eventually hook_ran "$1" thaw
    eventually writes_past "$1" "$(said "$1" WROTE)"
}

expect_quiesced_point() { # SOURCE REPLICA_HOST
    local line
    line=$(said "$1" WROTE)
    protect db --to "$2" --every 1h
    replica_says db '.[0].quiesced'
    expect_thawed "$1"
    on "$2" qemu-img convert -O raw "$(replica_file "$2" db.qcow2)" "$WORK/disk"
    e2fsck -fn "$WORK/disk"
    debugfs -R 'cat /lines' "$WORK/disk" | grep -x "$line"
}

eventually writes_past a1 5
eventually virsh_at a1 domtime db
original=$(chains a1 db)
start_lifeboat
eventually is_current a1
expect_quiesced_point a1 b1

echo "== the daemon dies during a freeze"
hold a1 thaw
lifeboat protect db
await_held a1 thaw
lab kill a1 lifeboat KILL
release a1 thaw
is_frozen() { [[ $(virsh_at a1 qemu-agent-command db '{"execute": "guest-fsfreeze-status"}') == *frozen* ]]; }
is_frozen
start_daemon a1
expect_thawed a1
eventually is_ready a1
expect_quiesced_point a1 b1

echo "== another tool's freeze is left alone"
virsh_at a1 domfsfreeze db
protect db
replica_says db '.[0].quiesced | not'
is_frozen
virsh_at a1 domfsthaw db

echo "== evacuation and recovery"
evacuate_all
eventually has_chains b1 db "$original"
turn_around
eventually writes_past b1 0
eventually virsh_at b1 domtime db
expect_quiesced_point b1 a1
lab power-cut b1
eventually is_lost a1 b1
forget_consoles db
lifeboat_at a1 recover --from B --source-is-off
eventually writes_past a1 5
has_chains a1 db "$original"
