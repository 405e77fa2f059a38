#!/bin/bash
# A restart stops a VM only once those that need it are off, also if they are on another host, or need it through
# a VM that migrates live. They boot after it.
. "$(dirname "$0")/../lib/case.sh"
lab_up A=a1,a2 B=b1
tiny_vm a1 db
for vm in web cache; do tiny_vm a2 $vm; done
join_cluster
eventually lists a1 web a2
eventually lists a1 cache a2
lifeboat policy cache --after db --restart never
lifeboat policy web --after cache --priority 40
lifeboat policy db --priority 90
is_shutting_down() { expect_output "$2 is shutting down" lifeboat_at "$1" events; } # HOST VM
# The boot order comes with the same inventory.
for host in a1 b1; do eventually says $host vms 'any(.[]; .name == "web" and .priority == 40)'; done
lifeboat evacuate --from A --to B --restart always --yes --detach

# These guests ignore the request, so the test ends each of them.
eventually is_shutting_down a2 web
sleep 5
expect_no_output 'db is shutting down' lifeboat_at a1 events
virsh_at a2 destroy web
eventually is_shutting_down a1 db
eventually expect_output 'web boots when db is ready' lifeboat_at b1 events
expect_state b1 web 'shut off'
virsh_at a1 destroy db
for vm in db web; do eventually expect_only_at b1 $vm running; done
