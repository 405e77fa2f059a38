#!/bin/bash
# Disks on shared storage are named by plan, doctor, protect and the report, also once either host is gone,
# unless they are declared to survive the site. No exit code changes.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
export ALLOW='features = ["disk:network"]'
image a1 "$WORK/volume.raw"
image a1 "$SHARED/base.qcow2"
image a1 "$SHARED/metro/data.qcow2"
overlay a1 "$IMAGES/web.qcow2" "$SHARED/base.qcow2"
pool a1 metro "$SHARED/metro"
boot a1 db --disk "$(nbd_disk a1 "$WORK/volume.raw")"
define a1 web --disk "$IMAGES/web.qcow2" --disk "$SHARED/metro/data.qcow2"
policy a1 web "<policy><disk target='vdb' storage='copy'/></policy>"
tiny_vm a1 plain
for host in "${HOSTS[@]}"; do install_gate "$host"; done
start_lifeboat

volume='vda (nbd://a1:10809/data)' base="vda ($SHARED/base.qcow2)" data="vdb ($SHARED/metro/data.qcow2)"
warns_of() { # NAME DISK...: $WORK/NAME.json has exactly these warnings
    local disk
    expect_json "$1" "[.. | objects | select(.code == \"storage-at-risk\" and .blocks == false)] | length == $# - 1"
    for disk in "${@:2}"; do expect_output "$disk is on shared storage" cat "$WORK/$1.json"; done
}
plan_warns_of() { plan && warns_of plan "$@"; }
report_is_complete() { # HOST
    lifeboat_at "$1" report --json >"$WORK/report.json"
    expect_json report '[.disks_at_risk[] | "\(.name) \(.target) \(.site)"] | sort == ["db vda A", "web vda A"]'
    expect_output "db: $volume is on shared storage" lifeboat_at "$1" report
}

eventually expect_output "$data has storage='copy'" lifeboat plan --from A --to B
policy a1 web "<policy><disk target='vdb' storage='shared'/></policy>"
eventually plan_warns_of "$volume" "$base" "$data"
lifeboat doctor --from a1 --to B --json >"$WORK/doctor.json"
warns_of doctor "$volume" "$base" "$data"
lifeboat plan --from a1 --to A --json >"$WORK/plan.json"
expect_json plan '[.vms[].to] == ["a2", "a2", "a2"]'
warns_of plan

echo "== protect, for the first time and again"
expect_output "db has only a partial recovery point: it does not hold $volume." lifeboat protect db --to B --wait
protect db
expect_json protect '[.disks_at_risk[].source] == ["nbd://a1:10809/data"] and any(.warnings[]; endswith("[storage-at-risk]"))'

echo "== declarations"
expect_exit 2 lifeboat config set --site A storage.survives=a1
lifeboat_at b1 config set --site A storage.survives=server:a1,pool:metro
eventually plan_warns_of "$base"
expect_output 'db has a new recovery point' lifeboat protect db --wait
lifeboat config set site.B.storage.survives=all "site.A.storage.survives=$SHARED/metro"
eventually plan_warns_of "$volume" "$base"

echo "== the report"
lifeboat evacuate --from A --to B --yes | tee "$WORK/output"
expect_output "web: $base is on shared storage" grep -A 99 '^DISKS NOT COPIED' "$WORK/output"
eventually says a2 report '.arrived | length == 3'
report_is_complete a2
lifeboat report --html "$SHARED/report.html"
expect_output 'Disks that have stayed on shared storage: 2' cat "$SHARED/report.html"
lab kill b1 lifeboat KILL
eventually is_lost a2 b1
report_is_complete a2
start_daemon b1
eventually says b1 report '.arrived | length == 3'
blackout a1 a2
eventually is_lost b1 a1
report_is_complete b1
