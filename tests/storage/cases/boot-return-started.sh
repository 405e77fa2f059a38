#!/bin/bash
# A restarted VM cannot boot. An administrator runs it briefly, unseen by the daemon, so it must not go back to its source.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/durability.sh"
. "$(dirname "$0")/../lib/points.sh"
lab_up A=a1 B=b1
export CONFINE=no
refuse_boots b1
load_hooks
join_cluster
tiny_vm a1 db
eventually is_current a1
echo "<uuid>$(virsh_at a1 domuuid db | head -n 1)" >"$SHARED/refuse"
was_refused() { (($(wc -l <"$SHARED/refusals") >= $1)); } # TIMES

lifeboat evacuate --from A --to B --restart always --deadline 10s --yes --detach
eventually grep -q 'cannot resume db' "$(host_path b1 /spawn/lifeboat.log)"
lab kill b1 lifeboat STOP
mv "$SHARED/refuse" "$SHARED/later"
virsh_at b1 start db
mark b1 db 8
virsh_at b1 destroy db
mv "$SHARED/later" "$SHARED/refuse"
lab kill b1 lifeboat CONT

eventually was_refused 4
expect_state a1 db ''
rm "$SHARED/refuse"
eventually expect_only_at b1 db running
has_mark_now b1 db 8
