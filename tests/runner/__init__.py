"""The program behind tests/run. See docs/internals/testing.md."""
