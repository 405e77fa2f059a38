#!/bin/bash
# The power fails right after each of init, invite, join and config set. The daemons start, and have the token, the
# member and the setting.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1 B=b1
needs_real_power_cuts

restart() { # HOST...
    local host
    blackout "$@"
    for host; do boot_host "$host"; done
}

lifeboat init a1 --site A --address "$(address a1):7420" >/dev/null
restart a1
eventually lifeboat status

token=$(lifeboat invite)
restart a1
eventually lifeboat status
lifeboat_at b1 join "$token" --site B --name b1
restart a1 b1
all_ready

lifeboat config set link.A.B.ceiling=123Mbit/s
restart a1 b1
for host in a1 b1; do eventually expect_output 123Mbit/s lifeboat_at $host config show; done
