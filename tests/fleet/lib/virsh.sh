# shellcheck shell=bash
# What a script of plain virsh does, with the best options that were found. QEMU does not compress disks.

VIRSH_OPTIONS=(--live --p2p --persistent --undefinesource --auto-converge
    --parallel --parallel-connections 4 --compressed --comp-methods zstd)

# Reads lines of "NAME SOURCE DESTINATION". QEMU's default downtime limit is also lifeboat's, 300 ms.
virsh_evacuate() { # AT_A_TIME [OPTION...]
    local name from to
    while read -r name from to; do
        echo "$from -- virsh -q migrate ${VIRSH_OPTIONS[*]} ${*:2} $name qemu+tcp://$to/system"
    done | xargs -L 1 -P "$1" timeout "$PATIENCE" "$FLEET/../lab/lab" exec
}
