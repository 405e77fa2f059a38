# A host on the stores that a release has left, as tests/compat/stores-11e0f5e7/record records them.

# Every recorded key is there, with a value of the same type, and with the same value where FILTER selects it.
answers_as_before() { # NAME FILTER COMMAND...
    # shellcheck disable=SC2016 # These are jq's variables.
    local shape='[paths as $path | select(getpath($path) != null) | [($path[] | strings), (getpath($path) | type)]] | unique'
    lifeboat_at b1 "${@:3}" --json >"$WORK/$1.json"
    expect_equal "$1" "$(jq -cS "$2" "$WORK/$1.json")" "$(jq -cS "$2" "$recorded/answers/$1.json")"
    expect_equal "missing keys of $1" "$(jq -cs "map($shape) | .[0] - .[1]" "$recorded/answers/$1.json" "$WORK/$1.json")" '[]'
}

unpack_stores() { # HOST RECORDING
    local state_dir
    state_dir=$(host_path "$1" /var/lib/lifeboat)
    tar -xzf "$2/$1/files.tar.gz" -C "$(host_path "$1" /)"
    tar -cC "$2/$1" --exclude={./{boot,fences}.json,'*.gz',./{web,lost}.xml} . | tar -xkC "$state_dir"
    gzip -dc "$2/$1/journal.redb.gz" >"$state_dir/journal.redb"
    # The records identify each image by its inode, which no copy can keep.
    on "$1" python3 "${lib:?}/../../compat/stores-11e0f5e7/renumber" /var/lib/lifeboat "$IMAGES"
}

# The host gives the same answers, every recovery point has its contents, and a VM with UEFI and a TPM boots from the oldest one.
start_on_stores_of() { # COMMIT
    local recorded vm ended point points time sum
    recorded=$(readlink -e "${lib:?}/../../compat/stores-$1")
    lab_up A=a1 B=b1
    unpack_stores b1 "$recorded"
    for vm in web lost; do virsh_at b1 define "$recorded/b1/$vm.xml"; done
    settle
    lab power-cut b1
    # The daemon's clock says that the recording has just ended, because points and definitions expire.
    ended=$(jq '[.points[].time_ms] | max / 1000 | floor + 120' "$recorded/answers/points.json")
    boot_with_clock b1 "$(printf %+d $((ended - EPOCHSECONDS)))"

    eventually answers_as_before points '[.points[] | [.name, .time]] | sort' points
    eventually answers_as_before owners '[.vms[] | [.name, .owners[].host]] | sort' owners
    eventually answers_as_before replicas '[.replicas[].name] | sort' replicas
    answers_as_before config-show '[.settings[] | [.key, .value, .state]]' config show
    answers_as_before export '.files | length' export db
    says b1 doctor 'tostring | contains("unreadable") | not'

    mapfile -t points <"$recorded/checksums"
    expect_equal "recorded points" "${#points[@]}" 5
    for point in "${points[@]}"; do
        read -r vm time sum <<<"$point"
        expect_equal "point $time of $vm" "$(point_contents b1 "$vm" "$time")" "$sum  -"
    done

    read -r vm time sum <<<"${points[0]}"
    eventually can_recover b1 a1
    recover_at b1 --from a1 db --at "$time"
    expect_runs_with b1 db 1
}
