//! `lifeboat invite`, `join`, `remove` and `config`.

mod invite;
pub(crate) mod join;
mod remove;
mod settings;

use std::path::Path;

use clap::Subcommand;

pub(crate) use self::remove::unconfirmed;
use super::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum MembershipCommand {
    /// Print a token with which a new host can join the cluster.
    #[command(after_long_help = invite::HELP)]
    Invite(invite::InviteArgs),
    /// Set this host up as a member of a cluster, with a token from `lifeboat invite`.
    #[command(after_long_help = join::HELP)]
    Join(Box<join::JoinArgs>),
    /// Remove a host from the cluster and revoke its key.
    #[command(after_long_help = remove::HELP)]
    Remove(remove::RemoveArgs),
    /// Show or change the settings that the cluster or a site shares.
    #[command(subcommand, after_long_help = settings::HELP)]
    Config(settings::ConfigCommand),
}

impl MembershipCommand {
    pub(super) fn prints_json(&self) -> bool {
        match self {
            Self::Invite(args) => args.client.json,
            Self::Join(args) => args.json,
            Self::Config(command) => command.client().json,
            Self::Remove(args) => args.client.json,
        }
    }

    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), Failure> {
        match self {
            Self::Invite(args) => invite::run(&args, config).await,
            Self::Join(args) => join::run(&args, config).await,
            Self::Config(command) => command.run(config).await,
            Self::Remove(args) => remove::run(&args, config).await,
        }
    }
}
