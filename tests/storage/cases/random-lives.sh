#!/bin/bash
# Long runs of ordinary-life.sh.
SEED=${SEED:-1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20} STEPS=${STEPS:-100} exec bash "$(dirname "$0")/ordinary-life.sh"
