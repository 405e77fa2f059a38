#!/bin/bash
# A recovery point stays current during a long live migration between this release and OLD, in both directions.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/releases.sh"

episode() { # SOURCE_BINARY DESTINATION_BINARY
    local marked
    lab_up A=a1 B=b1
    load_hooks
    install_release a1 "$1"
    install_release b1 "$2"
    image a1 "$IMAGES/db.qcow2" 32M 1
    boot a1 db --disk "$IMAGES/db.qcow2" --memory 160
    # Random memory makes the migration last two minutes.
    randomise_memory a1 db 120
    configure 8
    start_lifeboat
    eventually is_current a1
    protect db --to B --every 5s
    start_evacuation
    eventually sends_memory
    mark a1 db 7
    marked=$SECONDS
    eventually has_later_point "$marked"
    sends_memory
    lose b1 a1
    recover_at b1 --from A
    has_mark b1 "$(disk_of b1 db)" 7
}

sends_memory() { virsh_at a1 domjobinfo db | grep 'Memory processed:.*MiB'; }
has_later_point() { replica_says db ".[0].age_s + 6 < $((SECONDS - $1))"; } # SECONDS

(episode "$OLD" "$new")
(episode "$new" "$OLD")
