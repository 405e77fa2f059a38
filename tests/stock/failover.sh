# The steps of ./test --failover.
# shellcheck shell=bash disable=SC2154

# The driver is loaded only on request. An expired watchdog ends the host's QEMU, so the test sees the instant.
# shellcheck disable=SC2034 # `boot` reads these.
add_watchdogs() {
    hardware=(-device i6300esb -action watchdog=poweroff)
    kernel_options=modprobe.blacklist=i6300esb
}

check_watchdog() { # HOST active|inactive
    [[ $(on "$1" 'cat /sys/class/watchdog/watchdog0/state') == "$2" ]] || fail "the watchdog of $1 is not $2"
}

is_armed() { # AT HOST
    on "$1" 'lifeboat failover --json' | tee /dev/stderr | jq -e --arg host "$2" '.vms[0] | .state == "armed" and .host == $host'
}

has_power() { grep -qa "$work/$1.pid" "/proc/$(cat "$work/$1.pid" 2>/dev/null)/cmdline" 2>/dev/null; } # HOST

hang_and_fail_over() {
    local enable='lifeboat failover enable db --max-data-loss 5m --yes' token guard hung
    step "protect a guest on h2"
    start_guest db qcow2 h2
    wait_until 180 "the guest is protected" on h2 'virsh -q autostart db && lifeboat protect db --to a --every 15s --wait'

    # Only h2 fails here, so the arbiter can share the other host's machine.
    step "join the arbiter"
    token=$(on h2 'lifeboat invite')
    on h1 "lifeboat arbiter join $token --address 10.77.9.1:7430 && systemctl enable --now lifeboat-arbiter"

    step "opt in, without and with a watchdog"
    on h2 'test ! -e /dev/watchdog' || fail "h2 has a watchdog already"
    ! on h2 "$enable" >"$work/refusal" 2>&1 || fail "opting in has succeeded without a watchdog"
    grep watchdog "$work/refusal" || fail "the refusal does not name the watchdog: $(<"$work/refusal")"
    on h1 'modprobe i6300esb'
    on h2 'modprobe i6300esb'
    wait_until 120 "opting in succeeds" on h2 "$enable"
    check_watchdog h2 active
    check_watchdog h1 inactive
    [[ $(on h2 'cat /sys/class/watchdog/watchdog0/timeout') == 10 ]] || fail "the watchdog's timeout is not a third of the lease"

    step "pause and resume"
    on h2 'lifeboat failover pause'
    check_watchdog h2 inactive
    on h2 'lifeboat failover resume'
    wait_until 120 "the failover is armed" is_armed h1 h2
    check_watchdog h2 active

    step "stop the daemon for longer than the watchdog's timeout"
    guard=$(on h2 'cat /run/lifeboat/guard.pid')
    on h2 "systemctl stop lifeboat && sleep 15 && kill -0 $guard && systemctl start lifeboat" || fail "the guard did not outlive the daemon"
    wait_until 120 "a new recovery point" on h2 'lifeboat protect db --wait'
    wait_until 120 "the failover is armed" is_armed h1 h2
    check_confined h2 db
    on_both check_denials

    step "hang h2, except for its guest"
    # shellcheck disable=SC2016 # The host's shell expands these.
    on h2 'sync && kill -STOP $(systemctl show -P MainPID lifeboat) $(cat /run/lifeboat/guard.pid) $(systemctl show -P MainPID libvirtd)'
    hung=$SECONDS
    while has_power h2; do
        ((SECONDS - hung < 30 * slowdown)) || fail "the watchdog has not reset h2 within the lease"
        sleep 1
    done
    rm -f "$work/h2.pid"
    echo "the watchdog reset h2 after $(((SECONDS - hung) / slowdown)) s of its clock"
    on h1 'virsh list --name >running && ! grep db running && ! grep -s "starting up" /var/log/libvirt/qemu/db.log' ||
        fail "the guest started on h1 before h2 was reset"
    wait_until 180 "the guest is recovered" on h1 'virsh domstate db | grep running'
    echo "the guest ran on h1 after $(((SECONDS - hung) / slowdown)) s"
    check_confined h1 db
    on h1 'lifeboat events' | grep -E 'h2.*lease|lease.*h2' || fail "no event says why the guest was recovered"

    step "boot h2 again"
    boot h2 connect
    wait_until 600 "h2 boots" on h2 true
    wait_until 300 "h2 undefines the recovered guest" on h2 'virsh list --all --name >left && ! grep db left'
    [[ $(on h2 'grep -c "starting up" /var/log/libvirt/qemu/db.log') == 1 ]] || fail "h2 has started the old copy"
    wait_until 300 "the failover is armed in the other direction" is_armed h2 h1
    check_watchdog h1 active
    on_both check_denials
}
