# Two stock hosts, h1 and h2, as TCG virtual machines with a private network between them.
# The caller sets $root (see ./install) and $work.
# shellcheck shell=bash disable=SC2154

port=${LIFEBOAT_STOCK_PORT:-22220}
# An emulated processor needs milliseconds for a context switch. With a slower clock, the default timers fit it.
slowdown=${LIFEBOAT_STOCK_SLOWDOWN:-5}
# Further options of the hosts' QEMU.
hardware=()

on() { # HOST COMMAND
    timeout --foreground "$((${limit:-600} * slowdown))" ssh -F "$work/ssh" "$@"
}

# Runs a function for both hosts at once; fails if either fails.
on_both() {
    local first second
    "$1" h1 &
    first=$!
    "$1" h2 &
    second=$!
    wait "$first"
    wait "$second"
}

configure_address() { # NAME MAC_SUFFIX ADDRESS
    printf '[Match]\nMACAddress=52:54:00:00:%s\n[Network]\nAddress=%s/24\n' "$2" "$3" \
        >"$root/etc/systemd/network/$1.network"
}

# Adds addresses and an SSH key. libvirt and AppArmor keep their default settings.
make_image() {
    rm -f "$root"/{usr/sbin/policy-rc.d,etc/hostname,var/lib/dbus/machine-id} \
        "$root"/{usr/local/bin/lifeboat,etc/systemd/system/lifeboat.service}
    truncate -s 0 "$root"/etc/{machine-id,resolv.conf}
    printf '127.0.0.1 localhost\n10.77.9.1 h1\n10.77.9.2 h2\n' >"$root/etc/hosts"
    configure_address 0 00:aa 10.0.2.15
    configure_address 1 01:01 10.77.9.1
    configure_address 2 01:02 10.77.9.2
    chroot "$root" systemctl --quiet enable systemd-networkd
    chroot "$root" systemctl --quiet disable apt-daily.timer apt-daily-upgrade.timer nfs-server nfs-blkmap
    ssh-keygen -q -t ed25519 -N '' -f "$work/key"
    install -D -m 600 "$work/key.pub" "$root/root/.ssh/authorized_keys"
    cp "$1" "$root/root/lifeboat.deb"
    ! $selinux || prepare_selinux
    mke2fs -q -t ext4 -d "$root" "$work/base.raw" 6G >/dev/null
    # One shared connection per host: a login takes seconds under TCG.
    cat >"$work/ssh" <<CONFIG
HostName 127.0.0.1
User root
IdentityFile $work/key
IdentitiesOnly yes
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
ConnectTimeout 30
ControlMaster auto
ControlPath $work/%n.ssh
ControlPersist yes
Host h1
Port $((port + 1))
Host h2
Port $((port + 2))
CONFIG
}

boot() { # HOST listen|connect
    local number=${1#h}
    [[ -e $work/$1.qcow2 ]] || qemu-img create -q -f qcow2 -b base.raw -F raw "$work/$1.qcow2"
    # These features are slow to emulate: string instructions copy byte by byte, and the others lengthen page walks.
    LD_PRELOAD=$(dpkg -L libfaketime | grep 'MT\.so') FAKETIME_DISABLE_SHM=1 FAKETIME="+0 x$(jq -n "1 / $slowdown")" \
        qemu-system-x86_64 -accel tcg -cpu max,erms=off,fsrm=off,la57=off,smap=off,pku=off \
        -m 3072 -uuid "00000000-1111-4000-8000-00000000000$number" "${hardware[@]}" \
        -display none -daemonize -D "$work/$1.qemu.log" -pidfile "$work/$1.pid" -serial "file:$work/$1.log" \
        -kernel "$root"/boot/vmlinuz* -initrd "$root"/boot/initrd* -drive "file=$work/$1.qcow2,if=virtio,cache=unsafe" \
        -append "root=/dev/vda rw console=ttyS0 quiet mitigations=off tsc=reliable systemd.hostname=$1 systemd.firstboot=off sysctl.kernel.printk_ratelimit=0 ${kernel_options:-}" \
        -nic "user,restrict=on,model=virtio,mac=52:54:00:00:00:aa,hostfwd=tcp:127.0.0.1:$((port + number))-:22" \
        -nic "socket,$2=127.0.0.1:$port,model=virtio,mac=52:54:00:00:01:0$number"
}

# The host's page cache is lost, as in a real power cut.
cut_power() { # HOST
    kill -KILL "$(<"$work/$1.pid")"
    rm "$work/$1.pid"
}

print_logs() { # HOST
    echo "==== logs of $1"
    limit=120 on "$1" 'journalctl --no-pager -n 120 -u lifeboat; tail -v -n 40 /run/lifeboat/carrier.log
        journalctl --no-pager -n 30 -u libvirtd -u virtqemud; tail -v -n 6 /var/log/libvirt/qemu/*.log; dmesg | grep -i denied
        ls -la /run/libvirt/qemu/lifeboat /var/lib/libvirt/images; virsh list --all' || tail -n 40 "$work/$1"{,.qemu}.log
}

power_off() {
    local file
    for file in "$work"/*.pid; do
        [[ ! -s $file ]] || kill "$(<"$file")" || true
    done
}
