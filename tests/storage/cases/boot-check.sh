#!/bin/bash
# A restart never stops a guest that is known not to boot at its destination. One that fails to boot all the same runs
# at its source again.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export CONFINE=no
hook=$(host_path b1 /etc/libvirt/hooks/qemu.d/refuse)
mkdir -p "${hook%/*}"
cat >"$hook" <<'HOOK'
#!/bin/sh
[ "$1 $2" != "refused prepare" ] || { echo "no licence for $1" >&2 && exit 1; }
[ "$1 $2" != "once prepare" ] || ! mkdir /run/refused-once || { echo "not this time" >&2 && exit 1; }
HOOK
chmod +x "$hook"
load_hooks

seed_iso a1 "$IMAGES/install.iso"
tiny_vm a1 iso "<disk type='file' device='cdrom'><source file='$IMAGES/install.iso'/><target dev='hda'/></disk>"
tiny_vm a1 huge
virsh_at a1 dumpxml --inactive huge | sed "s|<os>|<memoryBacking><hugepages><page size='1' unit='G'/></hugepages></memoryBacking>&|" >"$WORK/huge.xml"
virsh_at a1 define "$WORK/huge.xml"
tiny_vm a1 refused
join_cluster
protect_once a1 B refused
on a1 rm "$IMAGES/install.iso"

run_of() { virsh_at "$1" domid "$2"; } # HOST VM
warns_of() { expect_json plan "[.checks[][].findings[] | select(.code == \"$1\" and (.blocks | not))] != []"; }

echo '== what the check foresees'
plan
warns_of file-deleted
warns_of hugepages-missing
lifeboat doctor --from A --to B >"$WORK/doctor" || true
for code in file-deleted hugepages-missing; do expect_output "[$code]" cat "$WORK/doctor"; done
lifeboat evacuate --from A --to B --vm iso --vm huge --restart always --deadline 2m --yes
for vm in iso huge; do expect_only_at b1 $vm running; done
expect_no_output 'is shutting down' lifeboat events

echo '== what it cannot foresee'
mark a1 refused 7
before=$(run_of a1 refused)
lifeboat evacuate --from A --to B --vm refused --restart always --deadline 10s --yes --detach
runs_again() { [[ $(state a1 refused) == running && $(run_of a1 refused) != "$before" ]]; }
eventually runs_again
has_mark a1 "$(disk_of a1 refused)" 7
eventually says a1 report 'tostring | contains("no licence for refused")'
lifeboat report || true
lifeboat cancel "$(jq -r .evacuation.id "$WORK/report.json")"
eventually expect_only_at a1 refused running
eventually expect_no_output lifeboat-trial on b1 ls -A "$IMAGES"
await_rest a1 refused
lifeboat protect refused --wait
has_mark b1 "$(replica_file b1 refused.qcow2)" 7

echo '== the report remembers a failed restart of a VM that has arrived'
tiny_vm a1 once
eventually is_current a1
lifeboat evacuate --from A --to B --vm once --restart always --deadline 10s --yes --detach
eventually expect_only_at b1 once running
eventually expect_output 'once was shut down, and booted at its source again' lifeboat report
says b1 report '.failed_restarts | map(.name) == ["once"] and (tostring | contains("not this time"))'

echo '== a port that the running guest needs blocks a live migration'
serial="<serial type='tcp'><source mode='bind' host='127.0.0.1' service='4555'/></serial>"
tiny_vm a1 listener "$serial"
tiny_vm b1 resident "$serial"
plan
expect_blocked listener port-taken
