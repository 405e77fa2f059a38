#!/bin/bash
# A daemon that is stopped during a slow freeze thaws the guest first. Then the guest's freeze hook hangs. Its round completes,
# it migrates, and its destination thaws it.
. "$(dirname "$0")/../lib/case.sh"
guest=${AGENT_GUEST:-/var/cache/lifeboat-lab/agent}
"$(dirname "$0")/../../lab/install-agent-guest" "$guest"
lab_up A=a1 B=b1
mke2fs -q -t ext4 "$SHARED/disk" 32M
on a1 qemu-img convert -f raw -O qcow2 "$SHARED/disk" "$IMAGES/db.qcow2"
boot a1 db --memory 160 --controller usb,model=none --disk "$IMAGES/db.qcow2" \
    --boot "kernel=$guest/vmlinuz,initrd=$guest/initrd,kernel_args=console=ttyS0 quiet"
eventually virsh_at a1 domtime db
start_lifeboat
eventually is_current a1
protect db --to B --every 1h
expect_json protect '.replicas[0].quiesced'
lifeboat policy db --quiesce no
protect db
expect_json protect '.replicas[0].quiesced == false'
lifeboat policy db --reset quiesce

has_exited() { # PID
    virsh_at a1 qemu-agent-command db "{\"execute\":\"guest-exec-status\",\"arguments\":{\"pid\":$1}}" | jq -e .return.exited
}
let_hook_take() { # SECONDS
    local edit='{"execute":"guest-exec","arguments":{"path":"/bin/sed","arg":["-i","s/sleep [0-9]*/sleep '$1'/","/hook"]}}'
    eventually has_exited "$(virsh_at a1 qemu-agent-command db "$edit" | jq -e .return.pid)"
}

let_hook_take 12
lifeboat protect db
eventually grep '"frozen": *true' "$(host_path a1 "/var/lib/lifeboat/protected/$(virsh_at a1 domuuid db).json")"
stop_daemon a1
expect_output thawed virsh_at a1 qemu-agent-command db --timeout 60 '{"execute":"guest-fsfreeze-status"}'
start_daemon a1
eventually is_ready a1
eventually is_current a1

let_hook_take 60
protect db
expect_json protect '.replicas[0].quiesced == false'
evacuate 0
eventually expect_only_at b1 db running
eventually expect_output thawed virsh_at b1 qemu-agent-command db --timeout 2 '{"execute":"guest-fsfreeze-status"}'
