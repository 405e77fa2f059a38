#!/bin/bash
# The round trips of a volume, on a real iSCSI target with CHAP, which loses power with its site.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
. "$(dirname "$0")/../lib/volume-trips.sh"
. "$(dirname "$0")/../lib/managers.sh"
lab_up A=a1 B=b1
HOME_HOSTS=(a1) VOLUME_MIB=128 SLACK_KIB=1024
target=iqn.2027-01.org.example:vms password=not-for-the-safe-site id=00000041-0000-4000-8000-000000000001
VOLUME=iscsi://db%$password@a1/$target/1
VOLUME_XML="<source protocol='iscsi' name='$target/1'><host name='a1'/><auth username='db'><secret type='iscsi' usage='db'/></auth></source>"
target_up() {
    local admin='tgtadm --lld iscsi --mode'
    lab spawn a1 target -- tgtd --foreground
    eventually on a1 sh -c "$admin target --op show"
    on a1 sh -ec "$admin target --op new --tid 1 --targetname $target
        $admin logicalunit --op new --tid 1 --lun 1 --backing-store $VOLUME_FILE
        $admin account --op new --user db --password $password
        $admin account --op bind --tid 1 --user db
        $admin target --op bind --tid 1 --initiator-address ALL"
}
site_up() { boot_equipped a1 && target_up; }
is_kept() { is_kept_in_file "$@"; }
equip a1
image a1 "$VOLUME_FILE" "${VOLUME_MIB}M" $((VOLUME_MIB - 1))
target_up
secret a1 $id "<usage type='iscsi'><target>db</target></usage>" "$(printf %s $password | base64)"
volume_xml db
join_cluster
load_hooks
settle
share site.A.storage.evacuate=all a1
virsh_at a1 create "$SHARED/db.xml"
evacuate_and_return
recover_and_return
lacks_secret b1 $password
