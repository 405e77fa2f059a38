#!/bin/bash
# The destination has room for either of two disks, but not for both.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
limit_space b1 280
for vm in first second; do
    image a1 "$IMAGES/$vm.qcow2" 160M 150
    define a1 $vm --disk "$IMAGES/$vm.qcow2"
done
policy a1 first '<policy priority="90"/>'
start_lifeboat
remember a1
plan
expect_planned first b1
expect_blocked second no-space
evacuate 1
expect_arrived b1 first
expect_intact a1 second
expect_below "MiB sent, with one disk of 150" "$(sent_mib)" 175
