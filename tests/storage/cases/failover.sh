#!/bin/bash
# A site loses all of its links. Its VMs stop, and then boot in order at the safe site, without a command.
# When the links return, failover is armed in the other direction. A stopped daemon and a stopped arbiter stop nothing.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/failover.sh"
LEASE=12
failover_lab A=a1 B=b1 C=c1
start_watchdog a1 b1
failover_cluster
join_arbiter c1
protected_vms a1 app db
lifeboat policy app --after db --priority 90
watchdog_is a1 disarmed
for vm in 'ap?' db; do enable_failover a1 "$vm" --max-data-loss 15s; done
for vm in app db; do failover_is a1 $vm armed a1 b1; done
watchdog_is a1 armed
watchdog_is b1 disarmed

echo '== the daemon and the arbiter stop'
stop_daemon a1
stop_arbiter c1
expect_history_stays $((LEASE + 1)) db 'start a1'
start_arbiter c1
start_daemon a1
for vm in app db; do mark_replicated a1 $vm 2; done
for vm in app db; do await_armed $vm a1 b1; done
for vm in app db; do expect_history $vm 'start a1'; done

echo '== the site is cut off'
isolate A
cut=$(now_ms)
mark a1 db 3
eventually failover_is b1 db recovering
for vm in db app; do
    eventually expect_history $vm 'start a1, stop a1, start b1'
    eventually runs_with b1 $vm 2
    stopped=$(time_of stop $vm a1) started=$(time_of start $vm b1)
    echo "$vm stopped $((stopped - cut)) ms after the cut, and started after $((started - cut)) ms"
    expect_below "ms until $vm stopped" $((stopped - cut)) $((LEASE * 1000 + 2000))
done
expect_below "start of db, against that of app" "$(time_of start db b1)" "$(time_of start app b1)"
# The data ages further while the leases run out.
eventually says b1 status "[.recoveries[] | select(.data_age_ms < 15000 + $started - $cut) | .name] | sort == [\"app\", \"db\"]"
has_event b1 'a1.*lease|lease.*a1'
eventually watchdog_is a1 disarmed
expect_start_refused a1 db

echo '== the links return'
lab wan heal
for vm in app db; do await_armed $vm b1 a1; done
for vm in app db; do
    expect_only_at b1 $vm running
    expect_history $vm 'start a1, stop a1, start b1'
done
has_mark a1 "$IMAGES/db.qcow2" 3
watchdog_is b1 armed
for host in a1 b1; do expect_resets $host 0; done
