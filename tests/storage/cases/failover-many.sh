#!/bin/bash
# A site with many opted-in VMs loses power, with the default lease. Each boots once. The times are only printed.
#   VMS  their number (default: 50)
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
PATIENCE=300
mapfile -t vms < <(seq -f vm%02g "${VMS:-50}")
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
failover_cluster
join_arbiter c1
for vm in "${vms[@]}"; do tiny_vm a1 "$vm"; done
eventually lists a1 "${vms[-1]}" a1
lifeboat protect "${vms[@]}" --to B --every 1m --wait
eventually signed a1 failover enable "${vms[@]}" --max-data-loss 10m --yes
eventually says b1 failover 'all(.vms[]; .state == "armed")'

lost=$(now_ms)
blackout a1
starts() { awk '$2 == "start" && $3 ~ /^vm/ && $4 == "b1" { print $1 }' "$INSTANCES"; }
has_all() { (($(starts | wc -l) >= ${#vms[@]})); }
eventually has_all
first=$(starts | head -n 1) last=$(starts | tail -n 1)
echo "the first VM started $((first - lost)) ms after the loss, and the last of ${#vms[@]} after $((last - first)) ms more"
for vm in "${vms[@]}"; do expect_history "$vm" 'start a1, stop a1, start b1'; done
