#!/bin/bash
# A VM that boots at the safe site gets a free console port, and a new generation ID if its disks went back in time.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
console_port() { virsh_at "$1" dumpxml "$2" | sed -n "s/.*<graphics type='vnc' port='\([0-9]*\)'.*/\1/p"; } # HOST VM

declare -A before
port=5900
for vm in restarted recovered replaced; do
    local_vm a1 $vm --metadata genid_enable=yes --graphics vnc,port=$((port++))
    before[$vm]=$(genid a1 $vm)
done
for vm in one two; do boot b1 $vm --graphics vnc; done
join_cluster
eventually lists a1 replaced a1
lifeboat protect restarted recovered replaced --to B --every 1h --keep-recent 3 --wait
point=$(latest_point a1 replaced)
mark a1 replaced 7
lifeboat protect replaced --wait

echo '== a restart loses no write, and keeps the ID'
lifeboat evacuate --from A --to B --vm restarted --restart always --deadline 15s --yes
expect_only_at b1 restarted running
expect_equal "its generation ID" "$(genid b1 restarted)" "${before[restarted]}"
expect_equal "its console port" "$(console_port b1 restarted)" 5902

echo '== recoveries'
lifeboat_at b1 recover replaced --replace --at "$point" --yes
lose b1 a1
recover_at b1 recovered --from A
for vm in recovered replaced; do
    expect_equal "the state of $vm" "$(state b1 $vm)" running
    now=$(genid b1 $vm)
    [[ $now != "${before[$vm]}" ]] || fail "$vm has kept its generation ID"
done
