#!/bin/bash
# A VM on a volume of its site meets faults on its way out and on its way back. It loses no write, and nothing starts it
# from a volume that is incomplete.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1 B=b1
nbd_volume a1 64 40
volume_xml db
join_cluster
load_hooks
share site.A.storage.evacuate=all a1
virsh_at a1 "define $SHARED/db.xml; start db"
settle

site_up() { boot_host a1 && serve_volume a1 && await_cluster; }
add_noise() { head -c 16M /dev/urandom >"$SHARED/noise" && guest_io "$1" db 0 "write -q -s $SHARED/noise 16M 16M" flush; } # HOST
start_slowly() { # HOST COMMAND...
    local before
    before=$(sent_kib)
    # The noise takes over a minute at this rate.
    lab wan set --rate 2mbit
    lifeboat_at "$@" --yes --detach
    eventually has_sent $((before + 1024))
}

echo "== an evacuation is cancelled"
protect_once a1 B db
add_noise a1
start_slowly a1 evacuate --from A --to B
mark a1 db 1
is_on_volume a1 db
volume_has_mark a1 1
lifeboat cancel --abort
await_rest a1 db

echo "== the source loses power on the way"
add_noise a1
start_slowly a1 evacuate --from A --to B
mark a1 db 2
lifeboat_at b1 cancel
blackout a1
lab wan set --rate 400mbit
lab power-on a1
serve_volume a1
volume_has_mark a1 2
start_daemon a1
await_cluster
eventually is_on_volume a1 db
await_rest a1 db
await_release a1 db
redefine a1 db
guest_has_mark a1 db 2

echo "== the home site loses power during the return"
eventually is_current a1
lifeboat evacuate --from A --to B --yes
add_noise b1
mark b1 db 3
away=$(contents b1 "$(disk_of b1 db)")
start_slowly b1 restore
eventually expect_output .json on a1 ls /var/lib/lifeboat/overwriting
lifeboat_at b1 cancel
lose b1 a1
lab wan set --rate 400mbit
site_up
expect_manager_refused a1 db lifeboat
eventually expect_only_at b1 db running

echo "== it returns shut off"
virsh_at b1 destroy db
eventually is_current b1
await_rest b1 db
lifeboat_at b1 restore --yes
eventually is_on_volume a1 db
expect_equal "the volume" "$(contents a1 "$VOLUME")" "$away"

echo "== it leaves shut off, and is recovered at home when the safe site is lost"
lifeboat evacuate --from A --to B --yes
expect_equal "the file" "$(contents b1 "$(disk_of b1 db)")" "$away"
virsh_at b1 start db
mark b1 db 4
protect_once b1 a1 db
lose a1 b1
recover_at a1 --from B
eventually is_on_volume a1 db
guest_has_mark a1 db 4
volume_has_mark a1 4
