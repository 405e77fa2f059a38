//! `lifeboat invite`: prints a join token.

use std::path::Path;
use std::time::Duration;

use clap::Args;

use crate::api::membership::{Invitation, MembershipRequest};
use crate::args::ClientArgs;
use crate::connect::Daemon;
use crate::failure::Failure;
use crate::output::{print, print_json, remark};
use crate::units::parse_duration;

pub(super) const HELP: &str = "\
Examples:
  lifeboat invite
  lifeboat invite --uses 20 --ttl 8h

Only the token goes to standard output. Keep it secret: a host that joins can move any VM, and act as root on \
hosts that are not confined. This host's daemon must be reachable during the join.

Exit status:
  0  the token is printed
  1  refused, or no daemon answers
  2  invalid arguments";

#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// How long the token is valid; at most 30 days.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    ttl: Duration,
    /// How many hosts can join with it.
    #[arg(long, value_name = "N", default_value_t = 1)]
    uses: u32,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(args: &InviteArgs, config: Option<&Path>) -> Result<(), Failure> {
    let ttl_ms = u64::try_from(args.ttl.as_millis()).unwrap_or(u64::MAX);
    let request = MembershipRequest::Invite { ttl_ms, uses: args.uses };
    let invitation: Invitation = Daemon::find(&args.client, config)?.ask(&request).await?;
    if args.client.json {
        return print_json(&invitation);
    }
    print(&invitation.token)?;
    let hosts = if args.uses == 1 { "one host".to_owned() } else { format!("{} hosts", args.uses) };
    remark(&format!(
        "This token admits {hosts} within {}. Keep it secret. On the new host, run:\n  \
         lifeboat join TOKEN --site SITE",
        humantime::format_duration(args.ttl)
    ));
    Ok(())
}
