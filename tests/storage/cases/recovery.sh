#!/bin/bash
# A lost host's VMs are recovered from shared storage, or from a replica with its firmware and TPM state. When the
# host boots again, it holds its VMs until the other site says which of them were recovered.
. "$(dirname "$0")/../lib/case.sh"
FS=ext4 NFS=yes lab_up A=a1 B=b1
for vm in shared idle; do
    image a1 "$SHARED/$vm.qcow2"
    define a1 $vm --disk "$SHARED/$vm.qcow2,cache=none"
    policy a1 $vm "<policy priority='$((${#vm} * 10))'><disk target='vda' storage='shared'/></policy>"
done
for vm in local uefi spared; do image a1 "$IMAGES/$vm.qcow2"; done
define a1 local --disk "$IMAGES/local.qcow2"
define a1 spared --disk "$IMAGES/spared.qcow2"
define a1 uefi --memory 128 --disk "$IMAGES/uefi.qcow2" --tpm emulator,model=tpm-crb,version=2.0 \
    --boot uefi,firmware.feature0.name=secure-boot,firmware.feature0.enabled=no
for vm in shared local uefi spared; do virsh_at a1 "autostart $vm; start $vm"; done
# Paused, its firmware stops writing to its state.
virsh_at a1 suspend uefi
# An unrelated file with the path of a lost disk.
image b1 "$IMAGES/local.qcow2"
for host in a1 b1; do install_gate $host; done
configure 400
for host in a1 b1; do printf '[monitoring]\nlisten = "127.0.0.1:7422"\n' >>"$(config $host)"; done
start_lifeboat
eventually is_current a1
protect uefi spared --to B
kept=$(host_path b1 /var/lib/lifeboat/kept/a1)
for vm in shared idle local; do eventually test -e "$kept/$(virsh_at a1 domuuid $vm).xml"; done
expect_equal "definitions that others can read" "$(find "$kept" -perm /077)" ''
uuid=$(virsh_at a1 domuuid uefi)
state_of() { cat "$(host_path "$1" "/var/lib/libvirt/swtpm/$uuid/tpm2/tpm2-00.permall")" "$(host_path "$1" /var/lib/libvirt/qemu/nvram)"/uefi_VARS.* | sha256sum; }
state=$(state_of a1)
virsh_at a1 destroy uefi
eventually grep -q '"name":"uefi"[^}]*"is_active":false' "$kept/index.json"

echo "== every view shows the replicas"
lab spawn b1 web -- "$LB" web
page_has_replicas() { get b1 7421/state.json | jq -e '.standby | [.replicas[].age_s | numbers] | length == 2'; }
eventually page_has_replicas
eventually metric a1 replica_overdue 0
eventually metric b1 stored_replica_age_seconds '[0-9]+'
for command in status doctor; do
    lifeboat_at b1 "$command" --verbose | tee "$WORK/shown"
    grep -qE 'spared .*b1:? +[0-9]+(m?s|m) ' "$WORK/shown"
    grep -qE '^Evacuating site A would take .* now' "$WORK/shown"
done

echo "== a host whose daemon alone is dead is not lost"
lab kill a1 lifeboat KILL
eventually is_lost b1 a1
refusal() { lifeboat_at b1 recover --from a1 --source-is-off 2>&1 || true; }
expect_output host-alive refusal

lab power-cut a1
recover() { lifeboat_at b1 recover --from a1 --json "$@" >"$WORK/recover.json"; }
expect_exit 1 recover --dry-run
expect_json recover '[.vms[] | [.name, .outcome]] == [["shared", "planned"], ["local", "blocked"], ["spared", "planned"], ["uefi", "planned"], ["idle", "planned"]]'
expect_json recover '[.vms[] | select(.data_age_s != null) | .name] == ["spared", "uefi"]'
recover shared idle uefi --source-is-off
expect_equal "states" "$(state b1 shared), $(state b1 idle), $(state b1 uefi)" 'running, shut off, shut off'
expect_equal "firmware and TPM state" "$(state_of b1)" "$state"
virsh_at b1 'start uefi; destroy uefi'

echo "== the host boots without the other site"
lab wan cut
boot_host a1
# Nobody can have recovered this one.
eventually expect_only_at a1 local running
holds() { [[ $(lifeboat status 2>&1 || true) == *vm-held*VMs:*spared* ]]; }
eventually holds
expect_start_refused a1 shared
expect_equal "states" "$(state a1 shared), $(state a1 spared)" 'shut off, shut off'

lab wan heal
has_settled() { [[ $(vms_at a1 | sort | xargs) == 'local spared' && $(state a1 spared) == running ]]; }
eventually has_settled
test -e "$(host_path a1 "$IMAGES/uefi.qcow2")"
test -s "$(host_path a1 "/var/lib/lifeboat/definitions/$uuid.xml")"

echo "== an operator overrides the hold"
lab power-cut a1
lab wan cut
lab power-on a1
expect_start_refused a1 spared
lifeboat unfence spared --yes
virsh_at a1 start spared
