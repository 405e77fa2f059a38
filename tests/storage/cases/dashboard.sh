#!/bin/bash
# A whole story in a browser: a new cluster, protection, a drill, the loss of a site, its recovery, and the failback.
# At each stage the page and `status` must agree with libvirt, at both widths. The screenshots stay beside the logs.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/survival.sh
. "$lib/survival.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/operations.sh
. "$lib/operations.sh"
browser=$(dirname "$0")/../../browser/run shots=${LOGS:?}/dashboard-screenshots
"$browser" --install
rm -rf "$shots"
mkdir -p "$shots"

# As the packages do, so that the pages are served with the rights of lifeboat-web.service.
web_group=64990
prepare_host() { # HOST
    guest_bridge "$1" 1
    { echo "lifeboat-web:x:$web_group:" && cat /etc/group; } >"$SHARED/group-$1"
    on "$1" mount --bind "$SHARED/group-$1" /etc/group
}

lab_up A=a1 B=b1
for host in a1 b1; do prepare_host $host; done
install_boot_trap b1
join_cluster
load_hooks
counter_vm a1 db 16 ADDR=192.0.2.10 \
    "<interface type='bridge'><source bridge='br0'/><model type='virtio'/></interface><video><model type='vga'/></video>"
echo_vm a1 web 11
for host in a1 b1; do set_runtime $host 30m; done
eventually is_current a1
lifeboat policy db --address 192.0.2.10/24 --ready tcp:7 --priority 90
lifeboat policy web --address 192.0.2.11/24 --ready tcp:7 --after db
measure_link

install "$LB" "$SHARED/lifeboat"
coproc pages {
    LB=$SHARED/lifeboat READER_GROUP=$web_group "$browser" --watch \
        "$(host_path a1 /run/lifeboat/lifeboat.sock)" "$(host_path b1 /run/lifeboat/lifeboat.sock)"
}
exec {ask}>&"${pages[1]}" {answers}<&"${pages[0]}"

page() { # HOST COMMAND [ARGUMENT], as in watch.js
    local answer
    echo "$([[ $1 == a1 ]] && echo 0 || echo 1) ${*:2}" >&"$ask"
    read -r answer <&"$answers" || fail "the browser has ended"
    echo "$answer"
}
page_does() { expect_equal "the page at $1, after '${*:2}'" "$(page "$@")" ok; }

shows() { # HOST SELECTOR PATTERN
    local text
    text=$(page "$1" text "$2")
    [[ $text =~ $3 ]] || fail "$2 at $1 shows '$text', not '$3'"
}

# The page has the headline, the problems and the rows of `status`, and those have the VMs where libvirt has them.
agrees() { # HOST SITUATION STATE_OF_DB STATE_OF_WEB
    local vm host state running
    says "$1" status ".present | .situation == \"$2\" and [.vms | sort_by(.name)[] | .name, .state] == [\"db\", \"$3\", \"web\", \"$4\"]"
    while read -r vm host state; do
        running=$(copies "$vm" | sed -n 's/ running$//p')
        [[ $state == running || $state == migrating ]] || host=
        expect_equal "the host on which libvirt runs $vm" "$running" "$host"
    done < <(jq -r '.present.vms[] | "\(.name) \(.host) \(.state)"' "$WORK/status.json")
    shows "$1" '#freshness' '^Live$'
    expect_equal headline "$(page "$1" text '#headline')" "$(jq -r .present.headline "$WORK/status.json")"
    expect_equal problems "$(page "$1" text '#problems .code')" \
        "$(jq -r '[.present.causes[].problem | scan("[a-z-]+(?=]$)")] | join(" | ")' "$WORK/status.json")"
    expect_equal rows "$(page "$1" text '#vms td:is(.name, .host, .state, .home)' | sed 's/ | /\n/g' | paste -d ' ' - - - - | sort)" \
        "$(jq -r '.present.vms[] | "\(.name) \(.host) \(.state) \(if .home then "no, left " + .home else "yes" end)"' "$WORK/status.json" | sort)"
}

number=0
stage() { # NAME SITUATION STATE_OF_DB STATE_OF_WEB
    local width file
    echo "== $1"
    number=$((number + 1))
    if has_power a1; then eventually agrees a1 "${@:2}"; fi
    for width in 390 1280; do
        file=$shots/$(printf %02d $number)-$1-$width
        page_does b1 width $width
        eventually agrees b1 "${@:2}"
        page_does b1 save "$file.png"
        page_does b1 open db
        shows b1 '#vm-name' '^db$'
        page_does b1 save "$file-db.png"
        page_does b1 close
    done
}

opened_shows() { # VM [SELECTOR PATTERN]...
    page_does b1 open "$1"
    shift
    while (($#)); do
        eventually shows b1 "$1" "$2"
        shift 2
    done
    page_does b1 close
}

is_idle() { shows b1 '#work .progress, #charts:visible' '^$'; }

stage new unprotected running running
shows b1 '#problems .command code' '^lifeboat config set --site A protect.to=B$'
shows b1 '#vms td:is(.data-age, .next)' '^no replica \| protect it \| no replica \| protect it$'
is_idle

protect db web --to B --every 1h --keep-recent 4
lifeboat protect db --wait
stage protected needs_attention running running
shows b1 '#vms td:is(.keeps, .test, .next)' '^4 recent \| never \| test its recovery \| '
# The time line has the points that `lifeboat points` lists.
times=$(lifeboat points db --json | jq -r '[.points | reverse[].time_ms | "lifeboat recover db --test --at " +
    (. / 1000 | floor | todate | rtrimstr("Z")) + "." + (. % 1000 + 1000 | tostring[1:]) + "Z"] | join(" . ")')
opened_shows db '#vm-points code' "^$times\$" '#vm-ages .legend' 'target, 2h 1m' '#vm-test' 'never been tested'

# The test is given at a1, so the page at b1 gets the screen from another host.
hold_boot lifeboat-test-web
operation=$(lifeboat recover --test --detach --json | jq -er .operation)
await_held_boot lifeboat-test-web
eventually shows b1 '#work .heading' '^Test recovery 1 of 2 VMs$'
eventually shows b1 '#vms .next .busy' '^test: booting a copy on b1$'
allow_boot lifeboat-test-web
lifeboat report "$operation" --follow
stage tested prepared running running
shows b1 '#tasks tbody tr' '^Test recovery op-[0-9a-f]+ done 2 of 2 '
page_does b1 open db
shows b1 '#vm-test' '^passed .* ago'
shows b1 '#vm-screen pre' 'BOOT|COMMIT'
expect_below "an empty screenshot's width" 0 "$(page b1 image)"
page_does b1 close

# On this link, the migration cannot end.
lab wan set --rate 3mbit
lifeboat evacuate --from A --to B --vm db --yes --detach
stage evacuating migrating migrating running
shows b1 '#work .heading' '^Evacuation from A to B 0 of 1 VM$'
eventually shows b1 '#vms tr:has(.next .bar) .name' '^db$'
shows b1 '#charts:visible h2' 'Link use per host'
lab wan set --rate 400mbit
lifeboat report --follow
stage away away running running
shows b1 '#detail .command code' '^lifeboat restore --all$'
is_idle

lifeboat restore --yes
for vm in db web; do await_replica a1 $vm; done
lifeboat protect db web --wait
stage restored prepared running running

lose b1 a1
eventually shows a1 '#headline' '^No current data$'
stage lost outage unreachable unreachable
shows b1 '#problems .command code' '^lifeboat recover --from A$'
shows b1 '#vms td.next' '^recover it \| recover it$'
is_idle
opened_shows db '#vm-commands code' 'lifeboat recover db --from a1' '#vm-points code' 'lifeboat recover db --test --at'

hold b1 define
eventually can_recover b1 a1
operation=$(lifeboat_at b1 recover --from A --source-is-off --detach --json | jq -er .operation)
await_held b1 define
let_one_pass b1 define
await_held b1 define
eventually shows b1 '#work .heading' '^Recovery 1 of 2 VMs$'
stage recovering recovering running recovering
shows b1 '#vms tr:has(.state .busy) .next' '^recovering on b1$'
release b1 define
lifeboat_at b1 report "$operation" --follow
stage recovered recovered running running
shows b1 '#detail' '^2 VMs were recovered at site B, from data that was up to '
shows b1 '#tasks tbody tr' '^Recovery op-[0-9a-f]+ done 2 of 2 '
is_idle

lab power-on a1
prepare_host a1
start_daemon a1
await_contact
for vm in db web; do await_replica b1 $vm; done
stage returned recovered running running
lifeboat_at b1 restore --all --yes
for vm in db web; do await_replica a1 $vm; done
lifeboat protect db web --wait
test_recovery
stage home prepared running running
shows b1 '#vms td:is(.host, .home)' '^a1 \| yes \| a1 \| yes$'
is_idle
