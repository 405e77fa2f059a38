#!/bin/bash
# QEMU 7.2 loses an emulated guest's writes to memory during a migration. So such a guest stands still for its migration,
# runs again if that is aborted, and has the whole pause in its report.
. "$(dirname "$0")/../lib/case.sh"
VERSIONS='a1=bookworm b1=bookworm' lab_up A=a1 B=b1
tiny_vm a1 db
virsh_at a1 "destroy db; setmaxmem db 64M --config; setmem db 64M --config; start db"
randomise_memory a1 db 32
configure 20
start_lifeboat
plan

start_evacuation
eventually sends_memory a1 db
expect_equal "state of db" "$(state a1 db)" paused
hold a1 migrate
virsh_at a1 domjobabort db
eventually expect_only_at a1 db running

release a1 migrate
lifeboat report --follow
expect_only_at b1 db running
says a1 report '.arrived[0].downtime_ms > 5000'
