//! `lifeboat invite`, `join` and `remove`.

use std::path::Path;

use clap::Subcommand;

use super::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum MembershipCommand {}

impl MembershipCommand {
    pub(super) fn prints_json(&self) -> bool {
        match *self {}
    }

    pub(super) async fn run(self, _config: Option<&Path>) -> Result<(), Failure> {
        match self {}
    }
}
