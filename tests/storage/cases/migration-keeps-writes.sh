#!/bin/bash
# A guest that appends to a thin disk of 500 GiB is evacuated and restored, and has every write. QEMU's mirror loses some.
SEED=${SEED:-11} MOVES=2 LAYOUT_OF_FIRST=thin exec bash "$(dirname "$0")/random-moves.sh"
