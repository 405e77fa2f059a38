#!/bin/bash
# Mixes faults and operators' commands at random on three sites. The operator confirms only what is true.
# After every step no VM runs twice and no flushed write is lost. Whenever the faults heal, every VM runs again.
#   SEED    the seeds, one for each episode (default: 1 2 3 4 5). A seed fixes the choices, but not the timing
#   STEPS   steps in each episode (default: 40)
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/random-checks.sh"
. "$(dirname "$0")/../lib/random-steps.sh"
. "$(dirname "$0")/../lib/random-healing.sh"
read -ra seeds <<<"${SEED:-1 2 3 4 5}"
STEPS=${STEPS:-40}
HEAL_EVERY=10
EFFECTS=$(mktemp)
trap 'rm "$EFFECTS"' EXIT

create_vm() { # HOST NAME DIRECTORY
    image "$1" "$3/$2.qcow2" 4M 1
    boot "$1" "$2" --memory 16 --machine pc --controller usb,model=none --disk "$3/$2.qcow2,cache=none"
    virsh_at "$1" autostart "$2"
    touch "$WORK/$2".{flushed,current}
}

episode() { # SEED
    local step
    NFS=yes lab_up A=a1 B=b1 C=c1
    create_vm a1 db "$IMAGES"
    create_vm b1 web "$IMAGES"
    create_vm a1 shared "$SHARED"
    policy a1 shared "<policy><disk target='vda' storage='shared'/></policy>"
    policy a1 db "<policy ready-timeout-ms='1000'/>"
    policy b1 web "<policy ready-timeout-ms='1000'/>"
    join_cluster
    eventually lists a1 db a1
    eventually lists b1 web b1
    lifeboat_at a1 protect db --to B --every 20s --keep-recent 3
    lifeboat_at b1 protect web --to C --every 20s
    heal
    for ((step = 1; step <= STEPS; step++)); do
        RANDOM=$(cksum <<<"$1 $step" | cut -d' ' -f1)
        write_everywhere
        random_step "seed $1, step $step"
        expect_guarantee
        if ((step % HEAL_EVERY == 0 || step == STEPS)); then heal; fi
    done
    echo "ok: seed $1, $STEPS steps"
}

for seed in "${seeds[@]}"; do (episode "$seed"); done
sort "$EFFECTS" | uniq -c
# A shorter run, such as the replay of one seed, cannot be expected to reach every kind of step.
if ((${#seeds[@]} * STEPS >= 200)); then
    for kind in "${KINDS[@]}" required_recovery; do
        has_taken_effect "${kind%:*}" || fail "no step of the kind ${kind%:*} took effect"
    done
fi
echo "ok: $((${#seeds[@]} * STEPS)) steps"
