# I/O on the disks of a running VM that has no system, through QEMU's monitor.

# Prints the virsh commands, one a line, that run a command of qemu-io as the guest would.
guest_commands() { # VM DISK_NUMBER COMMAND
    local step vm=${1//\\/\\\\}
    local -a steps=("$3") words
    read -ra words <<<"$3"
    # Only aio_write of a pattern counts in QEMU's write counters, so it goes before any other write to the same range.
    # aio_flush waits for it, but does not flush the disk.
    case $3 in
        write*\ -[sz]\ *) steps=("aio_write -q -P 0 ${words[*]: -2}" aio_flush "$3") ;;
        write\ *) steps=("aio_$3" aio_flush) ;;
        aio_write\ *) steps+=(aio_flush) ;;
    esac
    for step in "${steps[@]}"; do
        echo "qemu-monitor-command --domain \"${vm//\"/\\\"}\" --hmp 'qemu-io -d /machine/peripheral/virtio-disk$2/virtio-backend \"$step\"'"
    done
}

# Runs commands of qemu-io on a virtio disk, and returns when they are complete. Ends the case if one fails.
guest_io() { # HOST VM DISK_NUMBER COMMAND...
    local command script output length log
    log=$(host_path "$1" "/var/log/libvirt/qemu/$2.log")
    length=$(stat -c %s "$log") || fail "$2 has never run at $1"
    script=$(for command in "${@:4}"; do guest_commands "$2" "$3" "$command"; done)
    output=$(virsh_at "$1" "${script//$'\n'/;}") || fail "$4 on $2 at $1 has failed"
    # qemu-io prints its errors to QEMU's log, and leaves the monitor's answer empty. QEMU's own lines begin with the time.
    output+=$(tail -c +$((length + 1)) "$log" | sed -E '/^((wrote|read|discard) )?[0-9]/d')
    [[ $output != *[![:space:]]* ]] || fail "$4 on $2 at $1: $output"
}

# Writes 1 MiB through a running VM's first disk, and flushes.
write_live() { guest_io "$1" "$2" 0 "write -q -P $3 4M 1M" flush; } # HOST VM BYTE

# Writes 8 MiB of random data through a running VM's first disk. They take a minute at 1 Mbit/s.
write_noise() { # HOST VM
    head -c 8M /dev/urandom >"$SHARED/noise"
    guest_io "$1" "$2" 0 "write -q -s $SHARED/noise 16M 8M"
}
