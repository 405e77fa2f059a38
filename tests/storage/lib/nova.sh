# A real Nova cloud at site A, on the helpers of managers.sh. The host ctl is its controller, and runs no Lifeboat.
# Server N is the lab's counter guest with the name sN and the address 192.0.2.1N.

nova_conf() { # HOST [LINES]
    cat >"$SHARED/nova-$1.conf" <<CONF
[DEFAULT]
host = $1
my_ip = $(address "$1")
state_path = /var/lib/nova
transport_url = rabbit://guest:guest@ctl:5672/
compute_driver = libvirt.LibvirtDriver
vif_plugging_timeout = 0
vif_plugging_is_fatal = false
sync_power_state_interval = 20
service_down_time = 600
resume_guests_state_on_host_boot = true
allow_resize_to_same_host = true
reserved_host_memory_mb = 0
[wsgi]
api_paste_config = $SHARED/paste.ini
[oslo_concurrency]
lock_path = /var/lib/nova/locks
[oslo_messaging_rabbit]
heartbeat_in_pthread = false
[scheduler]
discover_hosts_in_cells_interval = 5
[glance]
api_servers = http://ctl:9292
[neutron]
auth_type = admin_token
token = admin
endpoint = http://ctl:9292
endpoint_override = http://ctl:9292
[placement]
auth_type = admin_token
token = admin
endpoint = http://ctl:8778
endpoint_override = http://ctl:8778
[os_vif_ovs]
ovsdb_connection = unix:/run/openvswitch/db.sock
ovsdb_interface = vsctl
[nova_sys_admin]
helper_command = /usr/bin/privsep-helper --config-file $SHARED/nova-$1.conf
[vif_plug_ovs_privileged]
helper_command = /usr/bin/privsep-helper --config-file $SHARED/nova-$1.conf
[libvirt]
virt_type = qemu
cpu_mode = none
${2:-}
CONF
}

controller_up() {
    equip ctl
    "${lib:?}/../../lab/service/install" counter "$SERVICE"
    nova_conf ctl "$(printf '[%s]\nconnection = sqlite:////var/lib/nova/%s.db\nsqlite_synchronous = false\n' database cell1 api_database api)"
    # There is no Keystone: a request names its own user.
    printf '%s\n' '[composite:osapi_compute]' 'use = egg:Paste#urlmap' '/v2.1 = compute' '[pipeline:compute]' 'pipeline = faults user api' \
        '[filter:faults]' 'paste.filter_factory = nova.api.openstack:FaultWrapper.factory' \
        '[filter:user]' 'paste.filter_factory = nova.api.auth:NovaKeystoneContext.factory' \
        '[app:api]' 'paste.app_factory = nova.api.openstack.compute:APIRouterV21.factory' >"$SHARED/paste.ini"
    printf '%s\n' '[api]' 'auth_strategy = noauth2' '[placement_database]' 'connection = sqlite:////var/lib/nova/placement.db' \
        'sync_on_startup = true' 'sqlite_synchronous = false' >"$SHARED/placement.conf"
    echo 'loopback_users = none' >"$SHARED/rabbitmq.conf"
    lab spawn ctl rabbit -- env HOME=/run RABBITMQ_MNESIA_BASE=/run/rabbit RABBITMQ_LOG_BASE=/run/rabbit RABBITMQ_LOGS=- \
        RABBITMQ_CONFIG_FILE="$SHARED/rabbitmq.conf" RABBITMQ_ENABLED_PLUGINS_FILE=/run/plugins \
        RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='+S 1:1' /usr/lib/rabbitmq/bin/rabbitmq-server
    lab spawn ctl services -- env OS_PLACEMENT_CONFIG_DIR="$SHARED" "$MANAGER_PROGRAMS/services" "$SERVICE"
    eventually on ctl curl -sf http://ctl:8778/
    lab spawn ctl nova -- "$MANAGER_PROGRAMS/controller" --config-file "$SHARED/nova-ctl.conf"
    eventually nova flavors
}

# Gives a host br0, which is one segment on all of Lifeboat's hosts.
provider_network() { # HOST NUMBER
    local host
    local -a peers=()
    for host in "${HOSTS[@]}"; do [[ $host == "$1" ]] || peers+=("$(address "$host")"); done
    guest_bridge "$1" "$2"
    on "$1" "$PROJECT/node/packaging/stretch-bridge" br0 74 "$(address "$1")" "${peers[@]}"
}

# With `ceph`, the host runs Ceph, and keeps its instances' disks there.
compute_up() { # HOST [ceph]
    switch_up "$1"
    provider_network "$1" $((${1#a} + 3))
    eventually on "$1" ip link show br-int
    on "$1" ip link set br-int master br0 up
    nova_conf "$1"
    if [[ ${2:-} == ceph ]]; then
        ceph_up "$1"
        ceph_secret "$1"
        # Nova asks for the pool's free space, which only Ceph's manager knows.
        lab spawn "$1" mgr -- ceph-mgr -f -i a
        eventually expect_output '"vms"' on "$1" ceph df --format json
        nova_conf "$1" "$(printf '%s\n' 'images_type = rbd' 'images_rbd_pool = vms' "images_rbd_ceph_conf = $CEPH_CONF" 'rbd_user = vms' "rbd_secret_uuid = $CEPH_ID")"
    fi
    lab spawn "$1" compute -- /usr/bin/python3 -c 'import sys; sys.argv[0] = "nova-compute"; from nova.cmd.compute import main; main()' \
        --config-file "$SHARED/nova-$1.conf"
}

nova() { # PATH [JSON [METHOD]]
    on ctl curl -sS --fail-with-body -m 90 "http://ctl:8774/v2.1/$1" -H 'X-Auth-Token: lab' -H 'X-User-Id: lab' -H 'X-Project-Id: lab' \
        -H 'X-Roles: admin,member,reader' -H 'OpenStack-API-Version: compute 2.79' -H 'Content-Type: application/json' ${2:+-d "$2"} ${3:+-X "$3"}
}
has_hypervisors() { nova os-hypervisors | jq -e ".hypervisors | length == $1"; } # COUNT

# Sites A (ctl, a1, a2) and B (b1, which has none of the managers' packages), set up as the manual says.
cloud_up() { # ceph|files: the storage of a2
    local host
    lab_up A=a1,a2,ctl B=b1
    HOSTS=(a1 a2 b1)
    for host in a1 a2; do equip $host; done
    load_hooks
    provider_network b1 3
    controller_up
    compute_up a1
    compute_up a2 "$1"
    join_cluster
    share site.A.manager.kind=nova a1 a2
    share mapping.B.bridges.br-int=br0 a1 a2 b1
    nova flavors '{"flavor": {"id": "1", "name": "small", "ram": 112, "vcpus": 1, "disk": 0}}'
    nova flavors '{"flavor": {"id": "2", "name": "large", "ram": 128, "vcpus": 1, "disk": 0}}'
    eventually has_hypervisors 2
}

domain() { echo "instance-0000000$1"; }                                               # NUMBER
port_id() { echo "0000000$1-0000-4000-8000-000000000001"; }                           # NUMBER
server_path() { echo "servers/$(<"$SHARED/server-$1")"; }                             # NUMBER
is_idle() { nova "$(server_path "$1")" | jq -e '.server | .status != "BUILD" and ."OS-EXT-STS:task_state" == null'; } # NUMBER
nova_says() { expect_equal "status of s$1" "$(nova "$(server_path "$1")" | jq -r .server.status)" "$2"; } # NUMBER STATUS

act() { # NUMBER JSON STATUS
    nova "$(server_path "$1")/action" "$2"
    eventually is_idle "$1"
    nova_says "$1" "$3"
}
hard_reboot() { act "$1" '{"reboot": {"type": "HARD"}}' "${2:-ACTIVE}"; } # NUMBER [STATUS]

create() { # NUMBER HOST
    nova servers "{\"server\": {\"name\": \"s$1\", \"flavorRef\": \"1\", \"imageRef\": \"0000010$1-0000-4000-8000-000000000001\",
        \"host\": \"$2\", \"networks\": [{\"port\": \"$(port_id "$1")\"}]}}" | jq -er .server.id >"$SHARED/server-$1"
    eventually is_idle "$1"
    nova_says "$1" ACTIVE
}

# The highest number that a server's guest has printed after a word, in the console log of its current domain.
guest_said() { # HOST NUMBER COMMIT|BOOT
    on "$1" cat "$(attribute "$1" "$(domain "$2")" //serial/log/@file)" |
        tr -d '\r' | awk -v word="$3" '$1 == word && $2 > n { n = $2 } END { print n + 0 }'
}
has_said() { (($(guest_said "$1" "$2" "$3") >= $4)); } # HOST NUMBER COMMIT|BOOT LEAST
