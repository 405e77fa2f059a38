//! Hosts whose configurations differ.

use crate::{api::peer_data::DifferenceInfo, problem, problem::Problem};

/// Most hosts, and most details, in one message.
const NAMED: usize = 8;
pub const FIX: &str = "make the configurations equal, then reload or restart the daemons; \
     if a host is too old for a shared setting, upgrade it or run `lifeboat config unset`";

pub fn problems(all: &[DifferenceInfo]) -> impl Iterator<Item = Problem> {
    all.iter().map(|one| match one.lasting {
        true => problem!(ConfigDiffers, "{}; {FIX}", describe(one)),
        false => {
            problem!(ConfigDiffers, "{}; unless a change is still spreading, {FIX}", describe(one))
        }
    })
}

pub fn describe(one: &DifferenceInfo) -> String {
    let some = |all: &[String]| match all.len().saturating_sub(NAMED) {
        0 => all.join(", "),
        more => format!("{}, and {more} more", all[..NAMED].join(", ")),
    };
    let details = match (one.details.is_empty(), one.partial) {
        (true, _) => "the details have not arrived yet".to_owned(),
        (false, true) => format!("{}, among others", some(&one.details)),
        (false, false) => some(&one.details),
    };
    format!("the configuration of {} differs: {details}", some(&one.hosts))
}
