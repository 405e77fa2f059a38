//! `lifeboat policy`.

use std::path::Path;

use clap::Args;

use super::{args::ClientArgs, failure::Failure};

/// Show or change a VM's policy.
#[derive(Debug, Args)]
pub(super) struct PolicyArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(_args: PolicyArgs, _config: Option<&Path>) -> Result<(), Failure> {
    Ok(())
}
