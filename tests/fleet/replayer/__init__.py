"""Replays recorded guests through real daemons and carriers, without QEMU's cost. See tests/fleet/replay."""
