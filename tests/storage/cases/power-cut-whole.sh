#!/bin/bash
# The same as power-cut-rewind, for a VM that has already been recovered on the host of its points.
AGAIN=yes
. "$(dirname "$0")/power-cut-rewind.sh"
