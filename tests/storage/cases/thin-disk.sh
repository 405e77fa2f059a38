#!/bin/bash
# A thin disk counts with its allocated size: an urgent VM with 20 GiB is not late, and arrives first.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
image a1 "$IMAGES/urgent.qcow2" 20G 16
image a1 "$IMAGES/scratch.qcow2" 201M 200
for vm in urgent scratch; do boot a1 $vm --disk "$IMAGES/$vm.qcow2"; done
policy a1 urgent '<policy priority="100"/>'
policy a1 scratch '<policy priority="0"/>'
start_lifeboat
remember a1
evacuate_all
expect_json plan '.vms[0].name == "urgent" and all(.vms[]; .late == false)'
expect_json plan '.bytes / 1048576 | . > 216 and . < 400'
expect_json report '.arrived | min_by(.end_ms).name == "urgent"'
expect_arrived b1 urgent scratch
