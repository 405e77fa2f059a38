# Copies what the daemons have stored to $out, for the scripts in tests/compat/ that record a release.

# Copies a host's records of each kind to STEP/HOST/, with their paths below state_dir or run_dir. Fails if a kind has none.
keep() { # STEP HOST KIND...
    local kind file files
    for kind in "${@:3}"; do
        files=$(grep -rlI -D skip --exclude='*.tmp' "^{\"format\":\"$kind\"," "$(host_path "$2" /var/lib/lifeboat)" "$(host_path "$2" /run/lifeboat)")
        for file in $files; do install -Dm644 "$file" "${out:?}/$1/$2/${file##*/lifeboat/}"; done
    done
}

# The JSON records and the journal go to DIRECTORY/HOST/. The configuration, the images, the rest of state_dir and the files
# that are named go to files.tar.gz there, with their owners and times. The host's daemon must not be running.
keep_stores() { # DIRECTORY HOST [FILE...]
    local file into=$1/$2
    mkdir -p "$into"
    (
        cd "$(host_path "$2" /var/lib/lifeboat)" || exit
        grep -rlI '^{"format":' . | xargs cp --parents -t "$into"
        gzip -9n <journal.redb >"$into/journal.redb.gz"
        cd "$(host_path "$2" /)" || exit
        find etc/lifeboat var/lib/{lifeboat,libvirt/images} "${@:3}" -type f,l ! -name '*.lock' | while read -r file; do
            compgen -G "$into/${file#var/lib/lifeboat/}*" >/dev/null || echo "$file"
        done | tar -c --format=pax --sparse --files-from - | gzip -9n >"$into/files.tar.gz"
    )
}

expect_no_lab_paths() {
    # zgrep also reads files that are not compressed.
    expect_nothing find "${out:?}" -type f -exec zgrep -laF "$LIFEBOAT_LAB_DIR" {} ';'
}
