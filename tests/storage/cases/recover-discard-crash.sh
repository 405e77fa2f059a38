#!/bin/bash
# The source loses power during a live migration, and the destination's daemon crashes at each step of the recovery.
. "$(dirname "$0")/../lib/case.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/discards.sh
. "$lib/discards.sh"
lab_up A=a1 B=b1
lose_in_migration
interrupt_each_step crash_daemon start_daemon
