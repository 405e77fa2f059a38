#!/bin/bash
# The dashboards of both sites in a browser, before, during and after the loss of a site. A finished drill hides nothing.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/survival.sh"
browser=$(dirname "$0")/../../browser/run
"$browser" --install
lab_up A=a1 B=b1
for host in a1 b1; do guest_bridge $host 1; done
echo_vm a1 db 10
join_cluster
for host in a1 b1; do set_runtime $host 30m; done
eventually is_current a1
lifeboat policy db --address 192.0.2.10/24 --ready tcp:7
lifeboat evacuate --from A --to B --yes
lifeboat restore --yes
protect_once a1 B db
measure_link
eventually lifeboat doctor

coproc pages { "$browser" --watch "$(host_path a1 /run/lifeboat/lifeboat.sock)" "$(host_path b1 /run/lifeboat/lifeboat.sock)"; }
exec {ask}>&"${pages[1]}" {answers}<&"${pages[0]}"
shows() { # HOST SELECTOR PATTERN
    local text
    echo "$([[ $1 == a1 ]] && echo 0 || echo 1) $2" >&"$ask"
    read -r text <&"$answers" || fail "the browser has ended"
    [[ $text =~ $3 ]] || fail "$2 at $1 shows '$text', not '$3'"
}
both_show() { for host in a1 b1; do eventually shows $host "$@"; done; }

echo "== before"
both_show '#headline' '^Needs attention$'
both_show '#survival-vms' 'db a1 good: migrates to b1 warning: recovers on b1 .* recover --test'
test_recovery
both_show '#headline' '^Would survive$'
both_show '#survival-sites' 'A power fails good 1 of 1 .* A site is lost good 1 of 1'

echo "== during"
lose b1 a1
eventually shows a1 '#freshness' Stale
eventually shows b1 '#headline' '^VMs are down$'
eventually shows b1 '#survival-vms' 'db a1 bad: recovers on b1 bad: recovers on b1 .* recover --from a1'

echo "== after"
recover_at b1 --from A
eventually shows b1 '#survival-vms' 'db b1 bad: lost bad: lost'
boot_host a1
guest_bridge a1 1
await_contact
await_replica b1 db
lifeboat_at b1 protect db --wait
both_show '#survival-vms' 'db b1 .* recovers on a1'
both_show '#freshness' Live
