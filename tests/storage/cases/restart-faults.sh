#!/bin/bash
# Before the handover, a restart that is cancelled or loses a host leaves the guest running at its source, with every
# commit. A VM that cannot migrate live restarts.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export ALLOW='features = ["shmem"]'
load_hooks
counter_vm a1 db 0 '' "<shmem name='ring'><model type='ivshmem-plain'/><size unit='M'>1</size></shmem>"
join_cluster
plan
expect_blocked db shared-memory
protect_once a1 B db
lifeboat policy db --restart always

# Returns while the last changes are being sent.
begin() { # TITLE
    echo "== $1"
    await_cluster
    lab wan set --rate 1mbit
    write_noise a1 db
    start_evacuation
    eventually expect_state a1 db 'shut off'
    committed=$(last_said a1 db COMMIT)
    sleep 3
}

expect_back() {
    eventually commits a1 db
    expect_equal "the counter at its boot" "$(last_said a1 db BOOT)" "$committed"
    expect_starts b1 db 0
}

begin "a cancel"
lifeboat cancel
expect_back

begin "the destination loses power"
# The carrier gives up early only on a transfer that has hardly begun.
sleep 10
lab power-cut b1
expect_back
lifeboat cancel
boot_host b1

begin "the source loses power"
lose b1 a1
lifeboat_at b1 cancel || true
boot_host a1
expect_back

begin "the source's daemon is killed, and an administrator tries to start the VM"
lab kill a1 lifeboat KILL
if virsh_at a1 start db; then eventually commits a1 db; fi
start_daemon a1
lab wan set --rate 400mbit
eventually expect_only_at b1 db running
expect_booted a1 b1 db

echo "== with a deadline, if-late restarts a VM whose live migration is refused"
lifeboat cancel "$(lifeboat report --json | jq -r .evacuation.id)"
local_vm a1 snap
virsh_at a1 snapshot-create-as snap before
write_live a1 snap 7
plan
expect_blocked snap snapshots-lost
lifeboat policy snap --restart if-late
lifeboat evacuate --from A --to B --deadline 30s --yes
expect_runs_with b1 snap 7
virsh_at b1 snapshot-revert snap before
