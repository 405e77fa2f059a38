# Real Nova, Open vSwitch, Pacemaker, Ceph and an iSCSI target, which exist only inside the lab's hosts.

export MANAGERS=${GUEST:?}/managers
export PYTHONPYCACHEPREFIX=$MANAGERS/pyc PYTHONWARNINGS=ignore no_proxy=ctl${no_proxy:+,$no_proxy}
unset PYTHONDONTWRITEBYTECODE
MANAGER_PROGRAMS=$(readlink -f "${lib:?}/../../lab/managers")

# Lays the unpacked packages over a host's /usr and /var/lib, until its next power cut. What they store in /var/lib/nova
# lies on the host's own disk. libvirt must start afterwards, to find QEMU's further drivers.
equip() { # HOST
    local own directory
    own=$(host_path "$1" /managers)
    "$MANAGER_PROGRAMS/unpack" "$MANAGERS"
    mkdir -p "$own"/{upper/nova,work} "$(host_path "$1" /var/lib/libvirt/nova/instances)"
    on "$1" mount -t overlay -o "lowerdir=/usr:$MANAGERS/root/usr" overlay /usr
    on "$1" mount -t overlay -o "lowerdir=$MANAGERS/root/var/lib:/var/lib,upperdir=$own/upper,workdir=$own/work" overlay /var/lib
    for directory in /var/lib/{libvirt,lifeboat}; do on "$1" mount --bind "$(host_path "$1" "$directory")" "$directory"; done
    on "$1" mount --bind /var/lib/libvirt/nova /var/lib/nova
}

# Boots an equipped host again.
boot_equipped() { # HOST
    lab power-on "$1"
    equip "$1"
    lab libvirtd "$1" kill
    lab libvirtd "$1" start
    start_daemon "$1"
}

switch_up() { # HOST
    on "$1" mkdir -p /run/openvswitch
    on "$1" test -e /var/lib/nova/ovs.db || on "$1" ovsdb-tool create /var/lib/nova/ovs.db
    lab spawn "$1" ovsdb -- ovsdb-server /var/lib/nova/ovs.db --remote=punix:/run/openvswitch/db.sock
    eventually on "$1" ovs-vsctl --no-wait list Open_vSwitch
    on "$1" ovs-vsctl --no-wait init
    lab spawn "$1" vswitchd -- /usr/lib/openvswitch-switch/ovs-vswitchd --disable-system
    on "$1" ovs-vsctl -t 60 --may-exist add-br br-int -- set bridge br-int datapath_type=netdev
}

# The switch may still list a port of that name from before a power cut, which has no number.
has_switch_port() { on "$1" ovs-vsctl --bare --columns=ofport find interface "external_ids:iface-id=$2" | grep '^[1-9]'; } # HOST ID

# A Pacemaker cluster of one equipped host, which keeps its configuration through a power cut.
pacemaker_up() { # HOST
    { grep -v ^hacluster: /etc/passwd && echo 'hacluster:x:901:901::/var/lib/pacemaker:/bin/false'; } >"$SHARED/passwd"
    { grep -v ^haclient: /etc/group && echo 'haclient:x:901:'; } >"$SHARED/group"
    on "$1" sh -ec "mount --bind $SHARED/passwd /etc/passwd; mount --bind $SHARED/group /etc/group; mount -t tmpfs none /dev/shm
        mkdir -p /var/lib/corosync /run/resource-agents /var/lib/pacemaker/cib; chown -R 901:901 /var/lib/pacemaker"
    printf '%s\n' 'totem {' 'version: 2' 'cluster_name: lab' 'transport: udpu' 'token: 20000' '}' 'system {' 'sched_rr: no' 'move_to_root_cgroup: no' '}' \
        'logging {' 'to_stderr: yes' 'to_syslog: no' '}' 'quorum {' 'provider: corosync_votequorum' '}' \
        'nodelist {' 'node {' "name: $1" 'nodeid: 1' "ring0_addr: $(address "$1")" '}' '}' >"$SHARED/corosync.conf"
    lab spawn "$1" corosync -- corosync -f -c "$SHARED/corosync.conf"
    eventually on "$1" corosync-cmapctl
    lab spawn "$1" pacemaker -- env PCMK_logfile="$(host_path "$1" /spawn/pacemaker-details.log)" PCMK_logfacility=none pacemakerd
    eventually on "$1" crm_attribute -n stonith-enabled -v false
}

# Hands $SHARED/VM.xml to the VirtualDomain agent.
pacemaker_vm() { # HOST VM
    on "$1" cibadmin -C -o resources -X "<primitive id='$2' class='ocf' provider='heartbeat' type='VirtualDomain'>
        <instance_attributes id='$2-a'><nvpair id='$2-c' name='config' value='$SHARED/$2.xml'/><nvpair id='$2-f' name='force_stop' value='true'/>
        <nvpair id='$2-h' name='hypervisor' value='qemu:///system'/></instance_attributes><operations>
        <op id='$2-m' name='monitor' interval='5s' timeout='60s'/><op id='$2-s' name='start' interval='0' timeout='90s'/></operations></primitive>"
    eventually expect_state "$1" "$2" running
}

CEPH_ID=00000040-0000-4000-8000-000000000001

# One monitor and one OSD with authentication on an equipped host, and the pool vms. They use the host's own disk.
ceph_up() { # HOST
    local data=/var/lib/nova/ceph ip
    ip=$(address "$1")
    export CEPH_CONF=$SHARED/ceph.conf
    if [[ ! -e $CEPH_CONF ]]; then
        printf '%s\n' '[global]' "fsid = $CEPH_ID" "mon_host = $ip" 'run_dir = /run' 'log_file =' 'admin_socket =' \
            'mon_cluster_log_to_file = false' "mon_data = $data/mon" "osd_data = $data/osd" 'osd_pool_default_size = 1' \
            'osd_crush_chooseleaf_type = 0' 'mon_data_avail_crit = 1' 'bluestore_block_size = 4294967296' 'osd_memory_target = 939524096' \
            'rbd_default_features = 61' 'mgr_initial_modules =' "keyring = $data/keyring" '[mon]' "keyring = $data/mon/keyring" >"$CEPH_CONF"
        on "$1" timeout "$PATIENCE" sh -ec "mkdir -p $data/mon $data/osd; cd $data
            ceph-authtool -C keyring -g -n mon. --cap mon 'allow *'
            ceph-authtool keyring -g -n client.admin --cap mon 'allow *' --cap osd 'allow *'
            ceph-authtool keyring -g -n client.vms --cap mon 'profile rbd' --cap osd 'profile rbd pool=vms'
            ceph-authtool keyring -g -n mgr.a --cap mon 'allow profile mgr' --cap osd 'allow *'
            ceph-authtool keyring -g -n osd.0 --cap mon 'allow profile osd' --cap osd 'allow *'
            monmaptool --create --fsid $CEPH_ID --addv a '[v2:$ip:3300,v1:$ip:6789]' monmap
            ceph-mon -i a --mkfs --monmap monmap --keyring keyring"
        lab spawn "$1" mon -- ceph-mon -f -i a
        on "$1" timeout "$PATIENCE" sh -ec "ceph osd create $CEPH_ID; ceph-osd -i 0 --mkfs --osd-uuid $CEPH_ID; ceph osd pool create vms 1"
        CEPH_KEY=$(on "$1" ceph-authtool -p -n client.vms $data/keyring)
    else
        lab spawn "$1" mon -- ceph-mon -f -i a
    fi
    lab spawn "$1" osd -- ceph-osd -f -i 0
    on "$1" timeout "$PATIENCE" rbd pool init vms
}

# Gives a host's libvirt a private secret.
secret() { # HOST UUID USAGE_XML BASE64
    virsh_at "$1" secret-define /dev/stdin <<<"<secret private='yes'><uuid>$2</uuid>$3</secret>"
    virsh_at "$1" secret-set-value "$2" --file /dev/stdin <<<"$4"
}

ceph_secret() { secret "$1" $CEPH_ID "<usage type='ceph'><name>vms</name></usage>" "$CEPH_KEY"; } # HOST

# No file of the host has that text.
lacks_secret() { # HOST TEXT
    expect_exit 1 on "$1" grep -rlF -e "$2" /etc/libvirt /etc/lifeboat /var/lib/lifeboat /var/log/libvirt
    expect_nothing virsh_at "$1" secret-list
}
