#!/bin/bash
# Both sites say which VMs would survive, in doctor, status and the metrics. Tests need evidence, and are remembered.
# A short drill does not count as a measurement, and a sudden loss raises the alarm.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/survival.sh"
lab_up A=a1 B=b1
for host in a1 b1; do guest_bridge $host 1; done
echo_vm a1 db 10
boot_loader_vm a1 loader
for vm in blank spare; do tiny_vm a1 $vm; done
join_cluster
lifeboat config set monitoring.listen=127.0.0.1:7422
eventually is_current a1

echo "== a cluster that only evacuates"
judge a1
expect_json verdict-a1 'all(.vms[]; .site_loss.level == "warning" and .power_failure.level == "unknown")'
lifeboat evacuate --from A --to B --vm spare --yes
lifeboat restore --yes
# The first guess is 100 Mbit/s. Even a short transfer may correct that.
says a1 doctor '.links[0] | .capacity_assumed or .capacity_bytes_per_sec != 12500000'

echo "== replicas and tests"
lifeboat policy db --address 192.0.2.10/24 --ready tcp:7
lifeboat policy blank --ready-timeout 3s
protect_once a1 B db loader blank
eventually expect_fates b1 {blank,db,loader}' warning recovers test-overdue' 'spare warning lost vm-unprotected'
expect_exit 1 test_recovery --html "$SHARED/test.html"
expect_output '<figcaption>loader</figcaption><img alt="Its screen" src="data:image/png;base64,iVBOR' cat "$SHARED/test.html"
expect_output '<figcaption>db</figcaption><pre>' cat "$SHARED/test.html"
expect_json test '[.vms[] | {(.name): .outcome}] | add == {db: "passed", loader: "unverified", blank: "failed"}'
lifeboat unprotect spare --yes
for host in a1 b1; do
    stop_daemon $host
    start_daemon $host
done
await_cluster
for host in a1 b1; do
    eventually expect_fates $host 'blank bad recovers test-failed' 'db good recovers' \
        'loader warning recovers test-unverified' 'spare accepted lost vm-unprotected'
    expect_refusal not-recoverable lifeboat_at $host doctor
    eventually expect_output '! blank: its last test failed' lifeboat_at $host status
    eventually metric $host survival_test_failed_vms 1
done
expect_json verdict-b1 '.vms[] | select(.name == "db") | .site_loss | .to == "b1" and .time_to_service_ms > 0 and .data_loss_s > 0'
lifeboat unprotect blank --yes
eventually judge a1

echo "== fewer points, and a VM that is created anew"
for _ in 1 2 3; do mark a1 loader 1 && protect loader --keep-recent 5; done
lifeboat protect loader --keep-recent 1 2>"$WORK/warnings"
expect_output 'deletes 2 of its 3 earlier' cat "$WORK/warnings"
virsh_at a1 'destroy loader; undefine loader'
boot_loader_vm a1 loader
eventually is_current a1
eventually expect_output 'VM or disk gone' lifeboat replicas
test_recovery
expect_json test '[.vms[].name] == ["db"]'

echo "== a UPS without a runtime"
UPS_SAYS=$'ups.status: OL\nbattery.charge: 100' start_ups
lifeboat config set "site.A.power.ups=rack@$(address a1)"
eventually says a1 doctor 'any(.hosts[].findings[]; .code == "runtime-unknown")'
# One percent a second, down to the low mark at 20.
for charge in {100..60}; do printf 'ups.status: OB\nbattery.charge: %s\nTIMER 1\n' "$charge"; done >"$WORK/nut/rack.seq"
eventually says b1 status '.hosts[] | select(.name == "a1").runtime_left_ms | . != null and . > 20000 and . < 400000'
ups 'OB OL'
eventually expect_output ups-contradictory lifeboat status
ups OL
measure_link
eventually lifeboat doctor
eventually says b1 doctor 'all(.survival.vms[].power_failure; .level == "good" and .outcome == "migrates")'

echo "== the forecast and the loss"
outcomes() { jq -c '[.vms[] | [.name, .outcome, .to]] | sort' "$WORK/$1.json"; }
expect_exit 1 lifeboat recover --from A --dry-run --json >"$WORK/forecast.json"
expect_json forecast '.forecast'
lifeboat recover db --from A --dry-run
expect_state a1 db running
metric b1 vms_stranded 0
lose b1 a1
eventually metric b1 vms_stranded 4
eventually says b1 status '.survival.sites[] | select(.site == "A") | .site_loss.level == "bad"'
expect_exit 1 recover_at b1 --from A
expect_equal outcomes "$(outcomes recover)" "$(outcomes forecast | sed s/planned/recovered/g)"
