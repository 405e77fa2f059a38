# shellcheck shell=bash
# Runs commands side by side. Sourced by tests/run and tests/storage/run.

# Starts a command in the background, as soon as fewer than LIMIT jobs of this shell are running.
start_when_free() { # LIMIT COMMAND...
    while (($(jobs -pr | wc -l) >= $1)); do sleep 0.5; done
    "${@:2}" </dev/null &
}
