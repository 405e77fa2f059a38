//! Tests of the simulator and its programs. They share one binary, which shortens the build.

mod closed_pipe;
mod control;
mod control_traffic;
mod declare_dead;
mod examples;
mod permits;
mod post_copy;
mod regressions;
mod shut_off;
mod verify;
mod without_records;
