# Hosts that run the release OLD, and are upgraded one at a time. For the cases that need it.

[[ -n ${OLD:-} ]] || skip "set OLD to the binary from: tests/compat/build-release 552b6ca3"
new=$LB
export CONFINE=no
# A link, of which each host has its own.
LB=/etc/lifeboat/release
install_release() { ln -sfn "$(readlink -e "$2")" "$(host_path "$1" $LB)"; } # HOST BINARY
reaches() { says "$1" status ".carrier_up and any(.hosts[]; .name == \"$2\" and .state == \"alive\" and .hypervisor_up)"; }

upgrade() { # HOST
    stop_daemon "$1"
    lifeboat_at "$1" carrier --stop
    install_release "$1" "$new"
    start_daemon "$1"
    eventually reaches a1 b1
    eventually reaches b1 a1
}
