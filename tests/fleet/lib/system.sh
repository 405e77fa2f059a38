# shellcheck shell=bash
# The Debian system that all guests are cloned from, and its kernel.

# Runs a command in a root file system.
inside() { # ROOT COMMAND...
    # shellcheck disable=SC2016 # The inner shell expands these.
    unshare --mount --ipc --pid --fork --kill-child \
        sh -c 'mount -t proc proc "$0/proc" && mount -t tmpfs none "$0/dev/shm" && exec chroot "$0" "$@"' "$@"
}

bootstrap() { # ROOT
    local mirror
    # shellcheck disable=SC2016 # apt expands these.
    mirror=$(apt-get indextargets --format '$(REPO_URI) $(CODENAME)' 'Created-By: Packages' |
        awk '$2 ~ /^(bookworm|trixie)$/ && !found++ { print $1 }')
    [[ -n $mirror ]] || fail "no Debian 12 or 13 mirror is configured; add one and run apt-get update"
    unshare --mount debootstrap --variant=minbase trixie "$1" "$mirror"
}

add_services() { # ROOT
    local root=$1
    cp -a "$CACHE/base" "$root"
    cp /etc/hosts "$root/etc/hosts"
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
    printf '%s\n' force-unsafe-io 'path-exclude=/usr/share/'{doc,man,locale,i18n}'/*' \
        'path-exclude=/usr/lib/*/lib'{LLVM,z3}'*' 'path-exclude=/usr/lib/postgresql/*/lib/'{bitcode/,llvmjit}'*' \
        >"$root/etc/dpkg/dpkg.cfg.d/small"
    inside "$root" apt-get install -y -q --no-install-recommends systemd systemd-sysv postgresql nginx
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
}

# A cloud kernel, and an initrd that only mounts the disk.
make_boot() { # DIRECTORY
    local root=$CACHE/system work=$1/work package module
    mkdir -p "$work"/initrd/{bin,dev,root}
    package=$(inside "$root" apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ { print $2 }')
    inside "$root" env -C /tmp apt-get download -q "$package" busybox-static
    for package in "$root"/tmp/*.deb; do
        dpkg -x "$package" "$work"
        rm "$package"
    done
    cp "$work"/boot/vmlinuz-* "$1/vmlinuz"
    cp "$work/usr/bin/busybox" "$work/initrd/bin"
    cp "$work/usr/bin/busybox" "$1"
    for module in virtio_blk virtio_balloon; do xz -dc "$(find "$work" -name $module.ko.xz)" >"$1/$module.ko"; done
    cp "$1/virtio_blk.ko" "$work/initrd"
    install /dev/stdin "$work/initrd/init" <<'INIT'
#!/bin/busybox sh
busybox mount -t devtmpfs none /dev
busybox insmod /virtio_blk.ko
busybox mount -t ext4 -o noatime /dev/vda /root
exec busybox switch_root /root /sbin/init
INIT
    (cd "$work/initrd" && find . | cpio --quiet -o -H newc) >"$1/initrd"
    rm -r "$work"
}
