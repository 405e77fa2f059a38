#!/bin/bash
# A managed VM on a volume leaves and returns again and again, and each move meets a random fault at a random moment.
# Its manager tries to start it whenever it is not running at home. It never runs twice, and loses no write.
# SEED repeats the choices, and STEPS sets their number.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
SEED=${SEED:-$SRANDOM}
echo "seed $SEED"
RANDOM=$SEED
lab_up A=a1 B=b1
nbd_volume a1 32 8
volume_xml db
join_cluster
load_hooks
share site.A.manager.kind=other a1
virsh_at a1 create "$SHARED/db.xml"
settle
declare -A other=([a1]=b1 [b1]=a1)

running_at() { copies db | awk '$2 == "running" { print $1 }'; }

start_if_off() {
    local host
    for host in a1 b1; do
        case $(state $host db) in
            'shut off') virsh_at $host start db || true ;;
            '') [[ $host == b1 ]] || virsh_at a1 create "$SHARED/db.xml" || true ;;
        esac
    done
    [[ $(running_at) != *$'\n'* ]] || : >"$WORK/twice"
    [[ $(copies db) == [ab]'1 running' ]]
}

is_settled() {
    start_if_off
    for host in a1 b1; do says $host vms '[.[] | .run_state] == ["running"]'; done
    expect_no_output lifeboat-overlay virsh_at "$(running_at)" dumpxml db
}

cause() { # FAULT HOST
    case $1 in
        power)
            blackout "$2"
            boot_host "$2"
            [[ $2 == b1 ]] || serve_volume a1
            ;;
        daemon) lab kill "$2" lifeboat KILL && start_daemon "$2" ;;
        libvirt) lab libvirtd "$2" kill && lab libvirtd "$2" start ;;
        abort) lifeboat_at "$2" cancel --abort || true ;;
    esac
}

faults=(power power power daemon libvirt abort none)
at=a1
for ((step = 1; step <= ${STEPS:-20}; step++)); do
    fault=${faults[RANDOM % ${#faults[@]}]} victim=${HOSTS[RANDOM % 2]} delay=$((RANDOM % 3)).$((RANDOM % 10)) protects=$((RANDOM % 3))
    from=${at:0:1} to=${other[$at]:0:1}
    echo "== step $step: from $at, protects $protects, $fault at $victim after $delay s"
    await_rest "$at" db
    if ((protects)); then lifeboat_at "$at" protect db --to "${to^}" --every 1h --wait; else lifeboat_at "$at" unprotect db --yes || true; fi
    head -c 4M /dev/urandom >"$SHARED/noise"
    guest_io "$at" db 0 "write -q -s $SHARED/noise 16M 4M" flush
    # The noise takes over half a minute at this rate.
    lab wan set --rate 1mbit
    before=$(sent_kib)
    lifeboat_at "$at" evacuate --from "${from^}" --to "${to^}" --vm db --yes --detach
    eventually has_sent $((before + 256))
    mark "$at" db $step
    lab wan set --rate 400mbit
    sleep "$delay"
    cause "$fault" "$victim"
    await_cluster
    lifeboat_at "$at" cancel || true
    eventually is_settled
    [[ ! -e $WORK/twice ]] || fail "db has run twice"
    at=$(running_at)
    guest_has_mark "$at" db $step
    if [[ $at == a1 ]]; then image=$VOLUME; else image=$(disk_of b1 db); fi
    on "$at" qemu-img convert -U -f raw -O raw "$image" "$SHARED/now"
    cmp -n 4M -i 16M:0 "$SHARED/now" "$SHARED/noise"
done
