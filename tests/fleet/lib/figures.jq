# Formats the results of runs.

def median: sort | (.[length / 2 | floor] + .[(length - 1) / 2 | floor]) / 2;

def fixed($digits):
    pow(10; $digits) as $scale | (. * $scale | round) as $all
    | "\($all / $scale | floor).\($all % $scale + $scale | tostring | .[1:])";

def line:
    "\(.fleet), round \(.round), \(.strategy): " + if .failed then "FAILED; see \(.logs)" else
        "total \(.total_s | fixed(1)) s, per VM \(.per_vm_s | fixed(1)) s, WAN \(.wan_bytes / 1e6 | fixed(1)) MB, "
        + "CPU \(.cpu_s | fixed(1)) s (lifeboat \(.lifeboat_cpu_s | fixed(1)) s), downtime \(.downtime_ms) ms"
    end;

def medians:
    . as $runs
    | reduce ("total_s", "per_vm_s", "wan_bytes", "cpu_s", "lifeboat_cpu_s", "downtime_ms") as $key
        (.[0] | {fleet, strategy, runs: ($runs | length)}; .[$key] = ($runs | map(.[$key]) | median));

# The fastest virsh strategy; without one, lifeboat without deduplication, the other program, or lifeboat.
def baseline:
    (map(select(.strategy | startswith("virsh"))) | min_by(.total_s))
    // (.[] | select(.strategy == "no-dedup")) // (.[] | select(.strategy == "other")) // .[0];

def table:
    "| fleet | strategy | runs | total | ratio | per VM | WAN | ratio | CPU | of it lifeboat | downtime |",
    "|---|---|---|---|---|---|---|---|---|---|---|",
    (map(select(.failed | not)) | group_by(.fleet)[] | group_by(.strategy) | map(medians) | baseline as $base | .[]
    | "| \(.fleet) | \(.strategy) | \(.runs) | \(.total_s | fixed(1)) s | \(.total_s / $base.total_s | fixed(3)) "
        + "| \(.per_vm_s | fixed(1)) s | \(.wan_bytes / 1e6 | fixed(1)) MB | \(.wan_bytes / $base.wan_bytes | fixed(3)) "
        + "| \(.cpu_s | fixed(1)) s | \(.lifeboat_cpu_s | fixed(1)) s | \(.downtime_ms | round) ms |");
