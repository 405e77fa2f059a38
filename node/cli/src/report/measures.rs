//! The tables of an evacuation's measures and savings.

use crate::api::savings::{Saved, SavingsInfo};
use crate::api::{Arrived, Measures};
use crate::render::table::{row, table, text};
use crate::render::words::{self, known, maybe_time, percent, rate_in_both, short, size, time};

pub(super) fn table_of_savings(arrived: &[Arrived], savings: &SavingsInfo) -> String {
    let mut made = table(&["vm", ">zero pages", ">deduplication", ">compression"]);
    for one in arrived.iter().filter(|one| one.bytes_needed > 0) {
        let [zeros, deduplicated, compressed] =
            by_cause(savings.vms.get(&one.id), one.bytes_saved).map(|(_, it)| known(it.map(size)));
        made.add_row(row([short(&one.name), zeros, deduplicated, compressed]));
    }
    text(made)
}

/// The three savings, as far as they are known. Earlier releases counted only compression, as `bytes_saved`.
fn by_cause(saved: Option<&Saved>, bytes_saved: u64) -> [(&'static str, Option<u64>); 3] {
    let compressed =
        saved.map(|it| it.compressed_bytes).max(Some(bytes_saved).filter(|it| *it > 0));
    [
        ("zero pages", saved.map(|it| it.zero_bytes)),
        ("deduplication", saved.map(|it| it.deduplicated_bytes)),
        ("compression", compressed),
    ]
}

/// Why an evacuation was faster than the bound: the savings that matter, largest first, or else the link.
fn why_faster(measures: &Measures, saved: Option<&Saved>) -> String {
    let mut causes = by_cause(saved, measures.bytes_saved);
    causes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    // A saving matters if it exceeds a twentieth of what was sent.
    let scale = measures.bytes_sent.unwrap_or(measures.bytes_needed);
    let matter = causes.iter().filter(|(_, bytes)| bytes.is_some_and(|it| it > scale / 20));
    let mut names: Vec<&str> = matter.map(|(name, _)| *name).collect();
    let counted = causes.iter().filter_map(|(_, bytes)| *bytes).fold(scale, u64::saturating_add);
    // Older releases and direct migrations skip zero pages without counting them.
    let is_unexplained = counted < measures.bytes_needed / 10 * 9;
    match names.pop() {
        _ if is_unexplained => "fewer bytes had to be sent".to_owned(),
        None => "the link capacity is underestimated".to_owned(),
        Some(only) if names.is_empty() => format!("{only} saved time"),
        Some(last) => format!("{} and {last} saved time", names.join(", ")),
    }
}

/// `not_counted`: how many VMs are missing from `saved`.
pub(super) fn table_of_measures(
    measures: &Measures,
    saved: Option<&Saved>,
    not_counted: usize,
) -> String {
    let why = why_faster(measures, saved);
    // A migration within a site uses no link between sites.
    let has_capacity = measures.capacity_bytes_per_sec > 0;
    let bound = |took: u64, bound: u64| match took < bound {
        _ if !has_capacity => String::new(),
        false => format!("{} if every byte were sent", time(bound)),
        true => format!("{} if every byte were sent; {why}", time(bound)),
    };
    let score = match measures.score < 1.0 {
        _ if !has_capacity => String::new(),
        false => "sqrt(total / its ideal x mean per VM / its ideal); 1.00 is every byte sent \
                  once at link capacity"
            .to_owned(),
        true => format!("below 1.00 because {why}"),
    };
    let [zeros, deduplicated, compressed] =
        by_cause(saved, measures.bytes_saved).map(|(_, bytes)| known(bytes.map(size)));
    let partly = match not_counted {
        count @ 1.. if saved.is_some() => format!("not known for {}", words::vms(count)),
        _ => String::new(),
    };
    let mut made = table(&["measure", ">value", "~"]);
    for (name, value, note) in [
        ("total time", time(measures.total_ms), bound(measures.total_ms, measures.bound_total_ms)),
        (
            "mean time per VM",
            time(measures.mean_individual_ms),
            bound(measures.mean_individual_ms, measures.bound_individual_ms),
        ),
        (
            "mean completion time",
            time(measures.mean_completion_ms),
            "from the start of the evacuation to each arrival".to_owned(),
        ),
        ("mean downtime", maybe_time(measures.mean_downtime_ms), String::new()),
        ("longest downtime", maybe_time(measures.max_downtime_ms), pauses_not_known(measures)),
        ("bytes sent", known(measures.bytes_sent.map(size)), against_needed(measures)),
        ("zero pages saved", zeros, partly.clone()),
        ("deduplication saved", deduplicated, partly),
        ("compression saved", compressed, String::new()),
        (
            "link use",
            known(measures.link_use_permille.filter(|_| has_capacity).map(|it| percent(it, 1000))),
            against_capacity(measures),
        ),
        ("score", known(has_capacity.then(|| format!("{:.2}", measures.score))), score),
    ] {
        made.add_row(row([name.to_owned(), value, note]));
    }
    text(made)
}

fn against_capacity(measures: &Measures) -> String {
    match (measures.capacity_bytes_per_sec, measures.capacity_from.as_str()) {
        (0, _) => "no link capacity is known".to_owned(),
        (capacity, "configured") => format!("of {}, as configured", rate_in_both(capacity)),
        (capacity, _) => format!("of {}, as estimated now", rate_in_both(capacity)),
    }
}

/// Of how many VMs the pause is not known: a daemon that died meanwhile has not seen it.
fn pauses_not_known(measures: &Measures) -> String {
    match measures.pauses_not_known {
        0 => String::new(),
        count => {
            format!("not known for {}, and may have been longer", words::vms(count as usize))
        }
    }
}

/// What was sent against what had to be; a daemon that died in the middle of a move has forgotten it.
fn against_needed(measures: &Measures) -> String {
    let not_known = match measures.vms_not_counted {
        0 => String::new(),
        count => format!("not known for {}", words::vms(count as usize)),
    };
    let Some(sent) = measures.bytes_sent else { return not_known };
    let needed = measures.bytes_needed;
    let separator = if not_known.is_empty() { "" } else { "; " };
    format!("{} of the {} needed{separator}{not_known}", percent(sent, needed), size(needed))
}
