#!/bin/bash
# Four hosts are set up without editing a file. Shared settings reach every host, and need the operator's key.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1,b2
start_ups
signed() { lifeboat_at "$@" --operator-key "$WORK/operator.key"; }
shows() { lifeboat_at "$1" config show --json | jq -e "$2"; } # HOST FILTER
has() { shows "$1" "any(.settings[]; .key == \"$2\" and .value == \"$3\" and .state == \"in_force\")"; } # HOST KEY VALUE
logs() { expect_output "$2" lifeboat_at "$1" events; } # HOST TEXT
join() { lifeboat_at "$1" join "$token" --site "$2" --name "$1" && start_daemon "$1"; }

lifeboat init a1 --site A --address "$(address a1)" --confine --require-operator "$("$LB" keygen "$WORK/operator.key")"
start_daemon a1
eventually lifeboat status
expect_refusal --operator-key lifeboat invite
token=$(signed a1 invite --uses 3)
join b1 B
join b2 B
signed a1 config set monitoring.listen=127.0.0.1:7422 site.A.power.{ups="rack@$(address a1)",evacuate_after=2m,evacuate_to=B} site.A.protect.to=B
join a2 A
await_cluster
for host in "${HOSTS[@]}"; do
    eventually get "$host" 7422/metrics
    grep -x 'enforce = true' "$(config "$host")"
done
eventually says b1 status '.power | keys == ["a1", "a2"]'
local_vm a2 db
eventually says a1 replicas '.replicas[0] | .name == "db" and .age_s != null'
signed a1 config set site.A.protect.every=2h
eventually says a1 replicas '.replicas[0].every_s == 7200'
image a2 "$IMAGES/db.qcow2.lifeboat-kept-1"
expect_refusal --operator-key lifeboat kept --remove db --yes
expect_output 'Removed 1 kept disk' signed b1 kept --remove db --yes
lifeboat unprotect db --yes
eventually says a1 replicas '.replicas == []'
for host in a1 b2; do eventually logs $host 'root on a1 requested `unprotect'; done

expect_exit 2 signed b1 config set replication.ceiling=9Mbit/s site.A.power.evacuate_after=soon
expect_exit 2 signed b1 config set hook.command=/bin/true
expect_refusal --operator-key lifeboat config set replication.ceiling=9Mbit/s
shows b1 '.settings | length == 6'

# A mapping applies at once, and reaches a host that was down.
bridge a1 br0
bridge b2 br1
define a1 web --network bridge=br0
plan
expect_blocked web bridge-missing
stop_daemon a2
printf '[[mapping]]\nsite = "B"\nbridges = { br0 = "br1" }\n[[link]]\nfrom = "A"\nto = ["B"]\nceiling = "300Mbit/s"\n' >"$WORK/shared.toml"
expect_output 'Not confirmed yet by a2.' signed b1 config apply "$WORK/shared.toml"
start_daemon a2
eventually has a2 link.A.B.ceiling 300Mbit/s
await_cluster
eventually plan
expect_planned web b2

# Both sides of a partition change one key.
lab wan cut
signed a1 config set replication.ceiling=10Mbit/s
signed b1 config set replication.ceiling=20Mbit/s
lab wan heal
for host in "${HOSTS[@]}"; do eventually has "$host" replication.ceiling 20Mbit/s; done
logs a1 '"10Mbit/s" by root on a1 lost'
edit_config a2 '1a replication.ceiling = "5Mbit/s"'
signed a1 config set replication.ceiling=30Mbit/s
eventually shows a2 '.lost == [] and [.settings[] | select(.key == "replication.ceiling") | .origin, .state] == ["file", "in_force", "cluster", "overridden"]'

stop_daemon b1
sed -i 's/^# read_group.*/read_group = "nogroup"/' "$(config b1)"
start_daemon b1
await_cluster
install "$LB" "$SHARED/lifeboat"
reader() { on b1 setpriv --reuid nobody --regid "${GROUP:-nogroup}" --clear-groups "$SHARED/lifeboat" "$@"; }
for command in vms replicas policy events; do reader $command; done
reader config show
expect_refusal read-only reader evacuate --from A --to B --yes
expect_refusal read-only reader policy db --priority 1
GROUP=users expect_refusal 'no permission' reader vms
logs b1 'nobody on b1 was denied `evacuate'
says b1 status '.evacuations == []'
says b1 replicas 'all(.replicas[]; .name != "db")'

# A host that drops the requirement changes nothing on the others, but can still evacuate.
edit_config a2 '/^operator_keys/d'
lifeboat_at a2 evacuate --from A --to B --vm db --yes
expect_output 'Not confirmed yet by a1, b1, b2' lifeboat_at a2 config set replication.ceiling=1Mbit/s
is_disputed() { says "$1" status "any(.daemon_problems[]; test(\"on a2 is ignored by\")) == $2"; }
for host in a2 b1; do eventually is_disputed $host true; done
# A signature covers only its own command.
signed a2 config set monitoring.readiness_interval=13m
eventually has b1 monitoring.readiness_interval 13m
has b1 replication.ceiling 30Mbit/s
signed a2 config approve
for host in a2 b1; do eventually is_disputed $host false; done
has b1 replication.ceiling 1Mbit/s
lifeboat_at a2 remove b2 --yes --force
eventually is_disputed b1 true
says b1 status '.hosts | length == 4'
signed b1 remove a2 --yes --force
eventually says a1 status '[.hosts[].name] == ["a1", "b1", "b2"]'
