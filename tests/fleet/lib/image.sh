# shellcheck shell=bash
# The disk of one Debian guest: a clone of the system with the guest's own data.

OWN_DATA_MIB=72
POSTGRES=(/usr/lib/postgresql/17/bin/postgres -c config_file=/etc/postgresql/17/main/postgresql.conf)

# Leaves `disk.raw`, and the checksums of the guest's data in `expected`.
make_image() { # NAME DIRECTORY
    local name=$1 root=$2/root
    cp -a "$CACHE/system" "$root"
    trim "$root"
    configure_services "$root"
    echo "$name" >"$root/etc/hostname"
    uuid_of "$name" | tr -d - >"$root/etc/machine-id"
    mkdir -p "$root/srv/www"
    "$FLEET/guest/make-data" "$name" "$OWN_DATA_MIB" "$root/tmp/rows" "$root/srv/www" >"$2/expected"
    load_rows "$root"
    mke2fs -q -t ext4 -b 4096 -J size=4 -E lazy_itable_init=0 -d "$root" "$2/disk.raw" 1G >/dev/null
    rm -r --one-file-system "$root"
}

# Removes apt's lists and caches, documentation, translations, and Perl's optional modules.
trim() { # ROOT
    rm -rf "$1"/var/lib/apt/lists/* "$1"/var/cache/{apt,debconf}/* "$1"/usr/share/{doc,man,info,locale}/* \
        "$1"/usr/{share,lib/*}/perl/*
}

configure_services() { # ROOT
    local root=$1 units=$1/etc/systemd/system unit
    printf '%s\n' 'jit = off' 'ssl = off' 'shared_buffers = 16MB' 'wal_level = minimal' 'max_wal_senders = 0' \
        >"$root/etc/postgresql/17/main/conf.d/guest.conf"
    # Like a timer, it would add load to some runs only.
    echo 'autovacuum = off' >>"$root/etc/postgresql/17/main/conf.d/guest.conf"
    echo 'local all all trust' >"$root/etc/postgresql/17/main/pg_hba.conf"
    echo 'server { listen 80; root /srv/www; }' >"$root/etc/nginx/sites-available/default"
    install "$FLEET/guest/workload" "$root/usr/local/bin"
    gcc -O2 -o "$root/usr/local/bin/heartbeat" "$FLEET/guest/heartbeat.c"
    cat >"$units/workload.service" <<UNIT
[Unit]
After=postgresql.service nginx.service
[Service]
Environment=MEMORY_MIB=$DEBIAN_MEMORY_MIB
ExecStart=/usr/local/bin/workload
StandardError=tty
TTYPath=/dev/ttyS0
UNIT
    # The server is started directly, since Debian's wrappers are slow under emulation.
    cat >"$units/postgresql.service" <<UNIT
[Service]
Type=notify
User=postgres
ExecStart=${POSTGRES[*]}
UNIT
    ln -sf /dev/null "$units/postgresql@.service"
    ln -sf ../postgresql.service "$units/multi-user.target.wants"
    ln -s ../workload.service "$units/multi-user.target.wants"
    # Logins would write to the console, and timers would add load to some runs only.
    for unit in getty.target timers.target; do ln -sf /dev/null "$units/$unit"; done
    # Tells systemd that the first boot has nothing to update.
    touch "$root"/{etc,var}/.updated
}

# COPY in the transaction that creates the table writes no second copy to the WAL.
load_rows() { # ROOT
    inside "$1" setpriv --reuid postgres --regid postgres --init-groups \
        "${POSTGRES[0]}" --single "${POSTGRES[@]:1}" -F -c exit_on_error=on -c log_checkpoints=off postgres >/dev/null <<'SQL'
begin; create table items (id int primary key, body text, blob bytea); copy items from '/tmp/rows' freeze; commit
create table visits (item int, at timestamptz)
vacuum analyze
SQL
    rm "$1/tmp/rows"
}
