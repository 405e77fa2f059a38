#!/bin/bash
# A damaged or newer record is reported, stays as it is, and blocks only its own VM until it is repaired or removed.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
declare -A record
on a1 qemu-img create -q -f qcow2 "$IMAGES/base.qcow2" 2M
# Each VM is named after the store in which its record becomes unreadable.
for store in a1/protected a1/outgoing b1/incoming b1/replicas a1/sound; do
    vm=${store#*/}
    overlay a1 "$IMAGES/$vm.qcow2" "$IMAGES/base.qcow2"
    define a1 "$vm" --disk "$IMAGES/$vm.qcow2"
    [[ $vm == sound ]] || record[$vm]=$(host_path "${store%/*}" "/var/lib/lifeboat/$vm/$(virsh_at a1 domuuid "$vm").json")
done
remember a1
start_lifeboat
eventually is_current a1
protect sound --to B --every 1h
protect replicas --to B --every 1h

says() { # HOST PATTERN ARGUMENTS...
    { lifeboat_at "$1" "${@:3}" 2>&1 || true; } | tr -s ' \n' ' ' | tee /dev/stderr | grep -E "$2" >/dev/null
}
reports() { # HOST COUNT
    { lifeboat_at "$1" status --json || true; } | jq -e "[.problems[] | select(tostring | contains(\"record-unreadable\"))] | length == $2"
}

echo "== a replica of a newer release keeps the base image that another replica brought"
lab kill b1 lifeboat
eventually test -e "$(host_path b1 /spawn/lifeboat.exit)"
sed -i 's/"version":1,/"version":99,/' "${record[replicas]}"
start_daemon b1
for host in a1 b1; do eventually is_ready $host; done
eventually says b1 "replicas/${record[replicas]##*/}.*newer release" status
lifeboat unprotect sound
eventually replica_says sound 'length == 0'
on b1 test -e "$IMAGES/base.qcow2"

echo "== records are damaged while the daemons run"
protect protected --to B --every 1h
cp "${record[protected]}" "$WORK/protected"
for vm in protected outgoing incoming; do echo '{"name":' | install -D /dev/stdin "${record[$vm]}"; done
sha256sum "${record[@]}" "$(host_path b1 "$(replica_file b1 replicas.qcow2)")" >"$WORK/sums"
for host in a1 b1; do eventually reports $host 2; done
expect_exit 1 lifeboat doctor --json >"$WORK/doctor.json"
expect_json doctor '[.hosts[].findings[] | select(.code == "record-unreadable")] | length == 4'
for vm in protected replicas; do says a1 "${record[$vm]##*/}" protect $vm --to B --wait; done
plan
for vm in "${!record[@]}"; do expect_blocked "$vm" record-unreadable; done
evacuate 1
expect_intact b1 sound
expect_intact a1 "${!record[@]}"
lifeboat cancel "$(jq -r .evacuation.id "$WORK/report.json")"
sha256sum --check --quiet "$WORK/sums"

echo "== a repair or a removal needs no restart"
cp "$WORK/protected" "${record[protected]}"
rm "${record[outgoing]}" "${record[incoming]}"
eventually reports a1 0
eventually reports b1 1
protect protected --to B
lifeboat evacuate --from A --to B --vm outgoing incoming --yes
expect_intact b1 outgoing incoming

echo "== recovery names a damaged index, and uses no unreadable replica"
lab power-cut a1
eventually is_lost b1 a1
index=$(host_path b1 /var/lib/lifeboat/kept/a1/index.json)
truncate -s 50 "$index"
eventually says b1 'kept/a1/index.json: it is damaged' recover --from a1 --source-is-off
eventually reports b1 2
rm "$index"
expect_exit 1 lifeboat_at b1 recover --from a1 --source-is-off
expect_same_disks b1 protected
expect_equal "the VM with the unreadable replica" "$(state b1 replicas)" ''
sed -i 's/"version":99,/"version":1,/' "${record[replicas]}"
eventually reports b1 0
lifeboat_at b1 recover replicas --from a1 --source-is-off
expect_same_disks b1 replicas
