# Operations that are interrupted at a chosen VM, and commands at a terminal.

# From libvirt's next start on, a VM's boot on this host can be stopped with `hold_boot`.
install_boot_trap() { # HOST
    local hook
    hook=$(host_path "$1" /etc/libvirt/hooks/qemu.d/trap)
    install -D /dev/stdin "$hook" <<HOOK
#!/bin/sh
cat >/dev/null
[ "\$2" != prepare ] || while [ -e "$SHARED/\$1.hold" ]; do touch "$SHARED/\$1.held" && sleep 0.1; done
HOOK
    sync "$hook" "${hook%/*}"
}

hold_boot() { rm -f "$SHARED/$1.held" && touch "$SHARED/$1.hold"; } # VM
await_held_boot() { eventually test -e "$SHARED/$1.held"; }         # VM
allow_boot() { rm "$SHARED/$1.hold"; }                              # VM

runs_with_mark() { expect_only_at "$1" "$2" running && has_mark "$1" "$(disk_of "$1" "$2")" "$3"; } # HOST VM BYTE

crash_daemon() { # HOST
    lab kill "$1" lifeboat KILL
    eventually test -e "$(host_path "$1" /spawn/lifeboat.exit)"
}

# Waits for a command of `lab spawn`, and shows its output.
expect_spawned_exit() { # HOST NAME CODE
    eventually test -e "$(host_path "$1" "/spawn/$2.exit")"
    cat "$(host_path "$1" "/spawn/$2.log")"
    expect_equal "exit code of $2" "$(<"$(host_path "$1" "/spawn/$2.exit")")" "$3"
}

last_operation() { lifeboat_at "$1" status --json | jq -er '.operations[-1].id'; } # HOST

# Whether a filter holds for an operation's report. Leaves that in $WORK/operation.json.
operation_says() { # HOST ID FILTER
    lifeboat_at "$1" report "$2" --json >"$WORK/operation.json"
    expect_json operation "$3"
}

# Runs a command on a pseudo-terminal, and types one line. Leaves the screen in $WORK/screen.
at_terminal() { # HOST ANSWER ARGUMENTS...
    on "$1" timeout "$PATIENCE" python3 -c 'import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))' \
        "$LB" "${@:3}" <<<"$2" | tee "$WORK/screen"
}

# The last command at a terminal has asked so many questions.
expect_questions() { # COUNT
    expect_equal questions "$(awk '/\[y\/N\]|to confirm:/ { n++ } END { print n + 0 }' "$WORK/screen")" "$1"
}
