#!/bin/bash
# The link fails after the destination has locked the shared image, and before the source learns of it. The
# source cannot resume the guest. Once the link is back, the guest runs at the destination.
. "$(dirname "$0")/../lib/case.sh"
NFS=yes lab_up A=a1 B=b1
lab vm boot a1 db --memory 96 --fill 1 --pass 1000 --disk 2 --verify shared --max-downtime-ms 2000
start_lifeboat
plan
evacuate_until_handover a1 db
lab wan cut --to A
finish_handover db
eventually expect_output 'paused (api error)' virsh_at a1 domstate --reason db
lab wan heal
eventually expect_only_at b1 db running
expect_guest_well db 1
