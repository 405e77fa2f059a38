# Recovery points that are told apart by a byte. A case sources this after case.sh.

# Makes a recovery point whose disk has this mark.
marked_point() { # HOST VM BYTE [options of protect]
    mark "$1" "$2" "$3"
    lifeboat_at "$1" protect "$2" "${@:4}" --wait
}

exported_mark() { # HOST VM [options of export]
    local file
    file=$(lifeboat_at "$1" export "${@:2}" --json | jq -er '.files[0]')
    echo $((0x$(on "$1" qemu-io -r -c 'read -v 8M 1' "$file" | awk 'NR == 1 { print $2 }')))
    on "$1" rm "$file"
}

# The marks of the points that a host has, in the order in which they are listed.
expect_marks() { # HOST VM MARKS
    local times time marks=()
    times=$(lifeboat_at "$1" points "$2" --json | jq -r --arg host "$1" '.points[] | select(.host == $host) | .time')
    for time in $times; do marks+=("$(exported_mark "$1" "$2" --at "$time")"); done
    expect_equal "points of $2 at $1" "${marks[*]}" "$3"
}

daemon_log() { cat "$(host_path "$1" /spawn/lifeboat.log)"; } # HOST
doctor_says() { grep -F -- "$2" <<<"$(lifeboat_at "$1" doctor --verbose 2>&1 || true)"; } # HOST TEXT

expect_no_images() { # HOST
    local files
    files=$(on "$1" find "$IMAGES" -type f ! -name '.lifeboat-probe-*')
    expect_equal "files at $1" "$files" ''
}
