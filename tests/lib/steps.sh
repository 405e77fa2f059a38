# shellcheck shell=bash
# shellcheck disable=SC2034
# The modes and steps of tests/run and tests/compute. Each step appends a line to the file RESULTS.

quick=false full=false
case "$*" in
'') ;;
--quick) quick=true ;;
--full) full=true ;;
*)
    echo "usage: $0 [--quick | --full]" >&2
    exit 2
    ;;
esac

workspace=(--locked --release --workspace)
$quick || workspace+=(--features 'lifeboat/libvirt,lifeboat-hypervisor/libvirt')
target=$(readlink -m "${CARGO_TARGET_DIR:-target}")
export BEGAN=${BEGAN:-$EPOCHSECONDS} RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/tests/lib/rustc-wrapper}

tests() { cargo test "${workspace[@]}" --no-fail-fast "$@"; }

# required NAME COMMAND...: records the result, start and duration of a command, and returns its failure.
# Exit code 77 means that it was skipped.
required() {
    local began=$EPOCHSECONDS status=0 result
    printf '\n== %s (%s)\n' "$1" "$(date -u +%H:%M:%S)"
    "${@:2}" || status=$?
    case $status in
    0) result=passed ;;
    77) result=skipped status=0 ;;
    *) result=FAILED ;;
    esac
    printf '%-7s at %4d s, took %4d s  %s\n' "$result" $((began - BEGAN)) $((EPOCHSECONDS - began)) "$1" |
        tee -a "${RESULTS:-/dev/null}"
    return "$status"
}

# step NAME COMMAND...: the same, but the run continues and fails at its end.
step() { required "$@" || true; }

# The same for a step that runs beside others. Its output is printed in one piece, and stays in target/steps/.
buffered_step() {
    local log=$target/steps/${1//[^[:alnum:]-]/_}.log
    mkdir -p "${log%/*}"
    step "$@" >"$log" 2>&1
    flock "${log%/*}" cat "$log"
    grep -E '^(FAILED in|SKIPPED) ' "$log" | cut -c -300 >>"${CAUSES:-/dev/null}" || true
}
