# Hosts that run the release OLD, and are upgraded one at a time. For the cases that need it.

[[ -n ${OLD:-} ]] || skip "set OLD to the binary from: tests/compat/build-release 552b6ca3"
new=$LB
export CONFINE=no
# A link, of which each host has its own.
LB=/etc/lifeboat/release
install_release() { ln -sfn "$(readlink -e "$2")" "$(host_path "$1" $LB)"; } # HOST BINARY
names_incompatible() { says "$1" status ".incompatible_wire_versions | has(\"$2\")"; } # AT HOST

upgrade() { # HOST
    stop_daemon "$1"
    lifeboat_at "$1" carrier --stop
    install_release "$1" "$new"
    start_daemon "$1"
    eventually says "$1" status .carrier_up
}
