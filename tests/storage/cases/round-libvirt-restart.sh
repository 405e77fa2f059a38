#!/bin/bash
# A libvirtd that is restarted while it ends a round's backup job forgets the rest of that work. Lifeboat completes it, so
# that rounds go on, and the VM can be migrated.
. "$(dirname "$0")/../lib/case.sh"
. "$(dirname "$0")/../lib/volumes.sh"
lab_up A=a1,a2 B=b1
load_hooks
nbd_volume a2 32
volume_xml db
virsh_at a1 "define $SHARED/db.xml; start db"
join_cluster
share site.A.storage.evacuate=all a1 a2 b1
lifeboat protect db --to B --every 1h --wait

# Gives QEMU the commands that libvirtd had given before it ended.
end_job() { # COMMAND...
    on a1 python3 - "$@" <<'PYTHON'
import glob, json, socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.connect(glob.glob("/var/lib/libvirt/qemu/domain-*-db/monitor.sock")[0])
monitor = connection.makefile("rw")
def execute(command, **arguments):
    print(json.dumps({"execute": command, "arguments": arguments}), file=monitor, flush=True)
    return next(it for it in map(json.loads, monitor) if "return" in it or "error" in it)["return"]
execute("qmp_capabilities")
job, = execute("query-jobs")
for command in sys.argv[1:]:
    execute(command, **({"id": job["id"]} if command.startswith("job-") else {}))
    while any(it["status"] != "concluded" for it in execute("query-jobs")):
        pass
PYTHON
}

# Leaves a job in QEMU of which libvirt has no record. A real crash also leaves the endless job that docs/internals/behaviour/replication.md describes.
forget_job() { on a1 sed -i '/<blockjobs/,/<\/blockjobs>/d; /<backups>/,/<\/backups>/d; /<job .*backup/d' /run/libvirt/qemu/db.xml; }

byte=0
for steps in end_job 'end_job job-cancel' 'end_job job-cancel job-dismiss' 'end_job job-cancel job-dismiss nbd-server-stop' forget_job; do
    echo "== $steps"
    mark a1 db $((++byte))
    hold a1 read-ahead
    lifeboat protect db
    await_held a1 read-ahead
    lab libvirtd a1 kill
    $steps
    release a1 read-ahead
    lab libvirtd a1 start
    eventually lifeboat protect db --wait
    virsh_at a1 qemu-monitor-command db query-named-block-nodes >"$WORK/nodes"
    expect_no_output scratch cat "$WORK/nodes"
    has_mark b1 "$(exported b1 db)" $byte
done
on a1 virsh -q -c qemu:///system migrate db qemu+tcp://a2/system --live --persistent --undefinesource
