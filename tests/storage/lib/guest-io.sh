# I/O on the disks of a running VM that has no system, through QEMU's monitor.

# Runs a command of qemu-io on a virtio disk, as the guest would, and returns when it is complete.
guest_io() { # HOST VM DISK_NUMBER COMMAND
    local output
    local -a steps=("$4")
    # Only aio_write counts in QEMU's write counters. aio_flush waits for it, but does not flush the disk.
    [[ $4 != write\ * ]] || steps=("aio_$4" aio_flush)
    output=$(virsh_at "$1" "$(printf "qemu-monitor-command $2 --hmp 'qemu-io -d /machine/peripheral/virtio-disk$3/virtio-backend \"%s\"';" "${steps[@]}")") ||
        fail "$4 on $2 at $1: $output"
    [[ $output != *[![:space:]]* ]] || fail "$4 on $2 at $1: $output"
}
