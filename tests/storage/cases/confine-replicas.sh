#!/bin/bash
# A replica's host checks who asks, keeps its minimum retention and its quota, and can require an operator for a recovery.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1 C=c1
for vm in db web; do local_vm a1 $vm; done
image a1 "$IMAGES/large.qcow2" 64M 40
define a1 large --disk "$IMAGES/large.qcow2"
join_cluster
edit_config b1 's/^enforce = true/&\nmin_retention = "1d"\nquota = { A = "11MiB" }/'
protect_once a1 B db web
first=$(latest_point b1 db)
content=$(point_contents b1 db "$first")

eventually lists c1 db a1
expect_refusal 'from site C' lifeboat_at c1 unprotect db --yes
expect_refusal 'from site C' lifeboat_at c1 protect db --to C
expect_refusal 'from site C' lifeboat_at c1 policy db --priority 1
expect_refusal 'from site C' lifeboat_at c1 recover --replace --yes db
says a1 replicas '[.replicas[].replica_host] == ["b1", "b1"]'
expect_only_at a1 db running

expect_refusal 'that site A may use' lifeboat protect large --to B --wait
expect_equal "files of large" "$(on b1 find "$IMAGES" -name '*large*')" ''
write_noise a1 db
expect_refusal 'that site A may use' lifeboat protect db --wait
expect_equal "the latest point" "$(latest_point b1 db)" "$first"
edit_config b1 '/^quota/d'

# The source overwrites its disk, asks for no history, and then for no replica.
for byte in 1 2 3; do
    write_live a1 db $byte
    lifeboat protect db --keep-recent 0 --keep-space 1MiB --wait
done
expect_refusal 'no longer protected, but b1 keeps' lifeboat unprotect db --yes
has_first() { expect_equal "the first point" "$(point_contents b1 db "$first")" "$content"; }
eventually has_first

# a1 requires nothing, as if it were taken over.
key=$("$LB" keygen "$WORK/operator.key")
"$LB" keygen "$WORK/other.key"
edit_config b1 "\$a [access]\noperator_keys = [\"$key\"]"
expect_refusal 'one of its operators' lifeboat recover --replace --yes web --operator-key "$WORK/other.key"
expect_only_at a1 web running
lose b1 a1
eventually misses c1 a1
expect_refusal --operator-key recover_at b1 --from A web
expect_refusal 'one of its operators' recover_at c1 --from A web
expect_starts b1 web 0
recover_at c1 --from A web --operator-key "$WORK/operator.key"
expect_state b1 web running
expect_refusal 'add --at' recover_at b1 --from A db --not-held --operator-key "$WORK/operator.key"
recover_at b1 --from A db --at "$first" --not-held --operator-key "$WORK/operator.key"
expect_state b1 db running
expect_exit 1 has_write b1 "$(active_disk b1 db)" 3
