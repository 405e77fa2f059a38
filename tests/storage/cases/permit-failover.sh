#!/bin/bash
# A manager such as Pacemaker creates a transient VM on shared storage, moves it cold, and fails it over. The failover
# needs the setting that trusts its fencing, which does not extend to another site.
. "$(dirname "$0")/../lib/case.sh"
NFS=yes lab_up A=a1,a2 B=b1
join_cluster
load_hooks
image a1 "$SHARED/db.qcow2"
define a1 db --disk "$SHARED/db.qcow2,cache=none"
policy a1 db '<policy><disk target="vda" storage="shared"/></policy>'
virsh_at a1 dumpxml db >"$SHARED/db.xml"
virsh_at a1 undefine db
create() { virsh_at "$1" create "$SHARED/db.xml" 2>"$WORK/refusal"; }
expect_refused() { # HOST TEXT
    expect_exit 1 create "$1"
    expect_output "$2" cat "$WORK/refusal"
}
trust_manager() { edit_config "$1" "\$a [replication]\nfenced_by = \"manager\""; }

create a2
for host in a1 b1; do eventually has_standby $host db b1; done
expect_refused a1 'a2 has it running'
virsh_at a2 destroy db
create a1
write_live a1 db 7
for host in a2 b1; do eventually owned_by $host db a1; done
eventually keeps_definition a2 db a1

lose a2 a1
expect_refused a2 'no answer from a1'
trust_manager b1
expect_refused b1 'a1 has it'
trust_manager a2
create a2
expect_runs_with a2 db 7

boot_host a1
await_cluster
expect_refused a1 a2
has_no_alarm a1
