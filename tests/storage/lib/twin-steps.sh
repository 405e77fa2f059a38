# The steps of cases/random-twins.sh. Each gets a VM on the host $here, and may fail. $number is random.
# shellcheck disable=SC2034,SC2154 # The case shares these variables.

KINDS=(snapshot external_snapshot revert revert_at_once delete_snapshot commit resize shrink_and_grow trim
    attach_or_detach change_media block_copy backup save reboot stop)

admin() { virsh_at "$here" "$@"; }
is_on() { [[ $(state "$here" "$1") == running ]]; }
has_no_snapshots() { [[ -z $(admin snapshot-list "$1" --name) ]]; }

any_snapshot() {
    local -a all
    mapfile -t all < <(admin snapshot-list "$1" --name | grep . || echo none)
    echo "${all[number % ${#all[@]}]}"
}

do_write() { is_on "$1" && guest_io "$here" "$1" 0 "write -q -P $((step % 255 + 1)) $((number % 100 * 64))k 300k"; }
do_trim() { is_on "$1" && guest_io "$here" "$1" 0 "discard -q $((number % 6))M 2M"; }

# libvirt cannot delete or revert a mixture of internal and external snapshots.
do_snapshot() { [[ -z $(admin snapshot-list "$1" --name --external) ]] && admin snapshot-create-as "$1" "s$step"; }
do_external_snapshot() { [[ -z $(admin snapshot-list "$1" --name --internal) ]] && admin snapshot-create-as "$1" "s$step" --disk-only; }
do_delete_snapshot() { admin snapshot-delete "$1" "$(any_snapshot "$1")"; }

# Reverting to an external snapshot names the new image by the time, which differs between the twins.
do_revert() { [[ -n $(admin snapshot-list "$1" --name --internal) ]] && admin snapshot-revert "$1" "$(any_snapshot "$1")" --force; }
do_revert_at_once() { do_snapshot "$1" && admin snapshot-revert "$1" "s$step" && admin snapshot-delete "$1" "s$step"; }

# As backup scripts do it: one step adds an overlay, and a later one commits it.
do_commit() {
    has_no_snapshots "$1" || return
    admin blockcommit "$1" vda --active --pivot || admin snapshot-create-as "$1" "t$step" --disk-only --no-metadata
}

do_resize() { admin blockresize "$1" vda "$((8 + step))M"; }
do_shrink_and_grow() {
    local size
    size=$(admin domblkinfo "$1" vda | awk '$1 == "Capacity:" { print $2 }')
    admin blockresize "$1" vda 2M && admin blockresize "$1" vda "${size}B"
}

do_attach_or_detach() {
    local file=$IMAGES/$1-data$step.qcow2
    has_no_snapshots "$1" || return
    admin detach-disk "$1" sda --persistent && return
    on "$here" sh -c "qemu-img create -q -f qcow2 $file 2M && qemu-io -c 'write -q -P 3 0 1M' $file" &&
        admin attach-disk "$1" "$file" sda --subdriver qcow2 --persistent
}

# The same path gets other contents.
do_change_media() {
    local -a flags=(--config)
    ! is_on "$1" || flags+=(--live)
    admin change-media "$1" hdc --eject --force "${flags[@]}"
    on "$here" sh -c "yes $step | head -c 65536 >$IMAGES/$1.iso" &&
        admin change-media "$1" hdc "$IMAGES/$1.iso" --update "${flags[@]}"
}

do_block_copy() { has_no_snapshots "$1" && admin blockcopy "$1" vda "$IMAGES/$1-copy$step.qcow2" --format qcow2 --transient-job --pivot; }

# A full backup, which begins a new chain of checkpoints.
do_backup() {
    echo '<domaincheckpoint><name>backup</name></domaincheckpoint>' >"$WORK/checkpoint.xml"
    echo "<domainbackup><disks><disk name='vda' type='file'><target file='$SHARED/$1-$step'/></disk></disks></domainbackup>" >"$WORK/backup.xml"
    admin backup-begin "$1" "$WORK"/{backup,checkpoint}.xml || return
    eventually expect_output None admin domjobinfo "$1"
    admin checkpoint-delete "$1" backup
}

do_save() { admin managedsave "$1" && admin start "$1"; }
do_reboot() { admin destroy "$1" && admin start "$1"; }
do_stop() { admin destroy "$1"; }
do_start() { admin start "$1"; }
