//! `lifeboat adjust`: changes the deadline or a link's ceiling during an evacuation.

use clap::{ArgGroup, Args};

use super::{
    args::{ClientArgs, values::deadline},
    connect::Daemon,
    failure::Failure,
    output::{print, print_json, remark},
};
use crate::{
    api::steering::{Adjusted, Setting, SteeringRequest},
    render::words::{learn_later, rate_in_both, time},
    units::Rate,
};

const HELP: &str = "\
Examples:
  lifeboat adjust --deadline 10m
  lifeboat adjust --ceiling 200Mbit/s
  lifeboat adjust 68f3a2c1 --ceiling configured --link 'a>b'

Works on any host, and reaches the others within seconds. A ceiling holds until the evacuation is cancelled. \
To change a VM's priority, use `lifeboat policy VM --priority N`.

Exit status:
  0  changed
  1  no such evacuation is under way
  2  invalid arguments or configuration; nothing was changed";

/// Change the deadline or a link's ceiling during an evacuation.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
#[command(group(ArgGroup::new("change").args(["deadline", "ceiling"]).required(true).multiple(true)))]
pub(super) struct AdjustArgs {
    /// Evacuation id from `lifeboat status` [default: all that are under way].
    id: Option<String>,
    /// The new deadline as time from now, such as 10m, or `none`.
    #[arg(long, value_name = "DURATION", value_parser = parse_deadline, allow_hyphen_values = true)]
    deadline: Option<Setting>,
    /// The most that the link may carry, such as 200Mbit/s, or `configured`.
    #[arg(long, value_name = "RATE", value_parser = parse_ceiling)]
    ceiling: Option<Setting>,
    /// The link for --ceiling, as `status` names it. Needed if the evacuation has several.
    #[arg(long, requires = "ceiling")]
    link: Option<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

fn parse_deadline(text: &str) -> Result<Setting, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(Setting::Unset);
    }
    deadline(text).map(|time| Setting::To(time.as_millis().try_into().unwrap_or(u64::MAX)))
}

fn parse_ceiling(text: &str) -> Result<Setting, String> {
    if text.eq_ignore_ascii_case("configured") {
        return Ok(Setting::Unset);
    }
    let rate: Rate = text.parse().map_err(|error| format!("{error}, or `configured`"))?;
    Ok(Setting::To(rate.bytes_per_sec()))
}

pub(super) async fn run(daemon: &Daemon, args: &AdjustArgs) -> Result<(), Failure> {
    let request = SteeringRequest::Adjust {
        id: args.id.clone(),
        deadline_ms: args.deadline,
        ceiling_bytes_per_sec: args.ceiling,
        link: args.link.clone(),
    };
    let adjusted: Adjusted = daemon.ask(&request).await?;
    if args.client.json {
        return print_json(&adjusted);
    }
    let deadline = args.deadline.map(|it| match it {
        Setting::To(ms) => format!("the deadline is in {}", time(ms)),
        Setting::Unset => "no deadline".to_owned(),
    });
    let ceiling = args.ceiling.zip(adjusted.link).map(|(it, link)| match it {
        Setting::To(rate) => format!("link {link} carries at most {}", rate_in_both(rate)),
        Setting::Unset => format!("link {link} has its configured ceiling"),
    });
    let changes: Vec<String> = deadline.into_iter().chain(ceiling).collect();
    print(&format!("Evacuation {}: {}.", adjusted.evacuations.join(", "), changes.join("; ")))?;
    if !adjusted.unreachable.is_empty() {
        remark(&learn_later(&adjusted.unreachable));
    }
    Ok(())
}
