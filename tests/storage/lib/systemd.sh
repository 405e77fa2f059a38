# Stands in for systemd, which the lab's hosts lack. A case sources this after case.sh.

# Call it before the daemons start. They then believe that systemd runs them.
use_systemd() {
    export PROGRAMS=${PROGRAMS:-$SHARED/programs} UNDER_SYSTEMD=yes
    install -D /dev/stdin "$PROGRAMS/systemctl" <<'SCRIPT'
#!/bin/sh
case $1 in
is-system-running) if [ -e /run/stopping ]; then echo stopping; else echo running; fi ;;
list-jobs) [ ! -e /run/stopping ] || echo "1 $(cat /run/stopping).target start waiting" ;;
poweroff) if [ -e /run/refuses-poweroff ]; then echo "Access denied" >&2; exit 1; else : >/run/poweroff; fi ;;
esac
SCRIPT
}

# Stops lifeboat-shutdown.service, unless EARLY_UNIT is no.
begin_shutdown() { # HOST reboot|poweroff
    echo "$2" >"$(host_path "$1" /run/stopping)"
    [[ ${EARLY_UNIT:-yes} == no ]] || on "$1" env "PATH=$PROGRAMS:$PATH" "$LB" host-shutdown
}

# Runs the real libvirt-guests, which gives each guest so long, and then ends the guests that are left.
stop_guests() { # HOST SECONDS
    local vm
    on "$1" mkdir -p /run/lock
    printf 'URIS=qemu:///system\nSHUTDOWN_TIMEOUT=%s\n' "$2" >"$SHARED/libvirt-guests"
    on "$1" mount --bind "$SHARED/libvirt-guests" /etc/default/libvirt-guests
    on "$1" /usr/lib/libvirt/libvirt-guests.sh stop >/dev/null
    while read -r vm; do
        [[ -z $vm ]] || virsh_at "$1" destroy --domain "$vm"
    done < <(virsh_at "$1" list --name)
}

end_shutdown() { # HOST
    stop_daemon "$1"
    lab link "$1" down
    lab settle "$1"
    lab power-cut "$1"
}

shut_down() { # HOST reboot|poweroff [SECONDS_FOR_EACH_GUEST]
    begin_shutdown "$1" "$2"
    stop_guests "$1" "${3:-1}"
    end_shutdown "$1"
}
