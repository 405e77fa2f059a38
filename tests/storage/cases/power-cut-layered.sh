#!/bin/bash
# The same as power-cut-rewind, for a VM whose points are still being copied after its last recovery on that host.
AGAIN=soon
. "$(dirname "$0")/power-cut-rewind.sh"
