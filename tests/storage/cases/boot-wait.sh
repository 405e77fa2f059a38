#!/bin/bash
# A restarted VM that waits for its boot order is not in doubt, and no other VM takes what it needs for its boot.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
export CONFINE=no

serial() { echo "<serial type='tcp'><source mode='bind' host='$1' service='4555'/></serial>"; } # ADDRESS
tiny_vm a1 silent
tiny_vm a1 first "$(serial 127.0.0.1)"
tiny_vm a1 second "$(serial 127.0.0.2)"
virsh_at a1 dumpxml --inactive second | sed s/127.0.0.2/127.0.0.1/ >"$WORK/second.xml"
virsh_at a1 define "$WORK/second.xml"
join_cluster
eventually is_current a1
lifeboat policy silent --ready tcp:7
lifeboat policy first --after silent --ready-timeout 10m

evacuate_in_background() { # VM
    lab spawn a1 "$1" -- "$LB" evacuate --from A --to B --vm "$1" --restart always --deadline 10s --yes
}
expect_end() { # VM EXIT_CODE
    eventually test -e "$(host_path a1 "/spawn/$1.exit")"
    cat "$(host_path a1 "/spawn/$1.log")"
    expect_equal "exit code of the evacuation of $1" "$(<"$(host_path a1 "/spawn/$1.exit")")" "$2"
}

evacuate_in_background first
eventually expect_only_at b1 first 'shut off'

echo '== the port of a VM that waits'
is_ruled_out() {
    plan_is_complete
    expect_json plan 'any(.checks[][].findings[]; .code == "port-taken" and (.problem | contains("first is about to boot")))'
}
eventually is_ruled_out

echo '== the wait ends'
# A handover that takes over 10 s would otherwise count as unconfirmed.
sleep 12
expect_only_at b1 first 'shut off'
virsh_at a1 destroy silent
expect_end first 0
expect_only_at b1 first running
expect_no_output handover-unconfirmed cat "$(host_path a1 /spawn/first.log)"
