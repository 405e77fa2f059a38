# The steps of ./test --switch-off.
# shellcheck shell=bash disable=SC2154

# The hosts have no NUT, so systemd on h2 answers in its place. The file /run/ups has the status.
serve_ups() {
    on h2 'echo OL >/run/ups && install /dev/stdin /run/ups.sh' <<'SCRIPT'
while read -r _ _ ups variable; do
    read -r status </run/ups
    case $variable in
        ups.status) echo "VAR $ups $variable \"$status\"" ;;
        battery.runtime) echo "VAR $ups $variable \"3000\"" ;;
        *) echo 'ERR VAR-NOT-SUPPORTED' ;;
    esac
done
SCRIPT
    on h2 'systemd-run --quiet systemd-socket-activate --listen 10.77.9.2:3493 --accept --inetd /bin/sh /run/ups.sh'
}

switch_off_and_rejoin() {
    local qemu
    step "give h1 a UPS and a guest"
    serve_ups
    start_guest web raw
    on h1 'cat >>/etc/lifeboat/lifeboat.toml && systemctl reload lifeboat' <<'CONFIG'

[power]
ups = "rack@10.77.9.2"
evacuate_after = "5s"
evacuate_to = ["b"]
switch_off = true
CONFIG
    wait_until 180 "lifeboat doctor passes" on h1 'lifeboat doctor && lifeboat vms --json | grep -q web'

    step "the power fails"
    qemu=$(<"$work/h1.pid")
    on h2 'echo OB >/run/ups'
    wait_until 300 "h1 powers off" test ! -e "/proc/$qemu"
    grep -a 'reboot: Power down' "$work/h1.log" || fail "h1 has ended without a power-off"
    check_confined h2 web
    on h2 'lifeboat status --json || true' | jq -e '.switched_off == ["h1"]' || fail "h2 has not got the promise of h1"

    step "the power returns"
    on h2 'echo OL >/run/ups'
    boot h1 connect
    wait_until 600 "h1 boots" on h1 true
    wait_until 180 "h1 has rejoined" on h1 'lifeboat status && test ! -e /var/lib/lifeboat/absence.json'
    on h2 'lifeboat restore --yes' || fail "restore exited with $?"
    check_confined h1 web
    on_both check_denials
}
