#!/bin/bash
# Each VM goes, at the first attempt, to the one destination that can run it.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1,b2
for host in b1 b2; do
    bridge a1 br-$host
    bridge $host br-$host
    boot a1 needs-$host --network bridge=br-$host
done
limit_space b1 16
image a1 "$IMAGES/large.qcow2" 64M 32
define a1 large --disk "$IMAGES/large.qcow2"
start_lifeboat
remember a1
evacuate_all
expect_planned needs-b1 b1
expect_planned needs-b2 b2
expect_planned large b2
expect_json report '[.arrived[].attempts] == [1, 1, 1]'
expect_arrived b1 needs-b1
expect_arrived b2 needs-b2 large
