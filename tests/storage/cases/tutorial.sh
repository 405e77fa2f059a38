#!/bin/bash
# The commands of docs/getting-started.md lead from two hosts without a cluster to a passed test recovery.
. "$(dirname "$0")/../lib/case.sh"
"$lib/../../lab/install-agent-guest" "$GUEST/agent"
lab_up A=a1 B=b1
# This stands in for installing the package and restarting libvirt.
load_hooks

# All of the VM's files are in a pool, so the configuration needs nothing that the page leaves out.
mke2fs -q -t ext4 "$WORK/disk" 32M
on a1 qemu-img convert -f raw -O qcow2 "$WORK/disk" "$IMAGES/web.qcow2"
on a1 cp "$GUEST"/agent/{vmlinuz,initrd} "$IMAGES"
boot a1 web --memory 160 --controller usb,model=none --disk "$IMAGES/web.qcow2" \
    --boot "kernel=$IMAGES/vmlinuz,initrd=$IMAGES/initrd,kernel_args=console=ttyS0 quiet"
eventually virsh_at a1 domtime web
instance=$(virsh_at a1 domid web)

mapfile -t steps < <(grep -E '^[ab]1# ' "$PROJECT/docs/getting-started.md")
started=() token=
for step in "${steps[@]}"; do
    echo "$step"
    host=${step%%#*} command=${step#*# }
    command=${command/10.1.0.1/$(address a1)}
    read -ra words <<<"${command/TOKEN/$token}"
    case $command in
        'systemctl enable --now lifeboat')
            start_daemon "$host"
            started+=("$host")
            await_contact "${started[@]}"
            ;;
        'lifeboat invite') token=$(lifeboat_at "$host" invite) ;;
        'lifeboat '*) lifeboat_at "$host" "${words[@]:1}" ;;
        *) fail "the page has a command that this case cannot run: $command" ;;
    esac
done

eventually says b1 status '.present.vms | length == 1 and all(.[]; .name == "web" and .host == "a1" and .replica_host == "b1"
    and .keep.hourly == 24 and .last_test.outcome == "passed")'
expect_output agent lifeboat policy web
has_no_test_copies b1
expect_only_at a1 web running
expect_equal "the running instance of web" "$(virsh_at a1 domid web)" "$instance"
