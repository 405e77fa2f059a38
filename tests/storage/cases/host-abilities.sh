#!/bin/bash
# doctor names what a host lacks: here, a program, and QEMU 5.2's support for backup jobs.
. "$(dirname "$0")/../lib/case.sh"
VERSIONS=b1=bookworm/bullseye lab_up A=a1 B=b1
lacks() { lifeboat doctor --json | jq -c "[.hosts[] | select(.name == \"$1\").findings[] | select(.code | test(\"-missing|backup-\")).code] | sort"; }
on a1 mount -t tmpfs none /usr/sbin
start_lifeboat
expect_equal "what a1 lacks" "$(lacks a1)" '["program-missing"]'
expect_output 'without dnsmasq' lifeboat doctor
expect_equal "what b1 lacks" "$(lacks b1)" '["backup-unsupported"]'
