//! The seed's experiment: 30 VMs of 8 hosts over one path, at 20 and 180 ms, in three orders, under
//! every policy; once on the link as calibrated to the published goodput with one stream for each
//! VM, and once on one where enough streams reach the line rate.
//!
//! The protocol has its own order; it is run with that, and with the tried order forced upon it by
//! priorities.

use super::{
    Figure, Goal, Options, Outcome, Table,
    course::Course,
    kang, limits,
    numbers::{largest, shown},
    over::over,
};
use crate::r#virtual::{
    report::Report,
    rivals::{Feedback, Kind, Order, Policy, Rival},
    scenario::Scenario,
};

const ROUND_TRIPS_MS: [u64; 2] = [20, 180];
const ORDERS: [Order; 3] = [Order::LargestFirst, Order::SmallestFirst, Order::Random];
/// Streams of each migration of a rival that uses several.
const SEVERAL: u32 = 16;
/// The seed's best score (AC) at each of the round-trip times.
const SEEDS_BEST: [f64; 2] = [3.17, 6.80];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    /// As calibrated to the published goodput.
    Published,
    /// Enough streams reach the line rate.
    Streams,
}

/// One run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    link: Link,
    rtt_ms: u64,
    /// Nothing: the protocol's own.
    order: Option<Order>,
    policy: Policy,
}

impl Run {
    fn scenario(&self) -> Scenario {
        let scenario = match self.link {
            Link::Published => kang::as_published(self.rtt_ms),
            Link::Streams => kang::on_streams(self.rtt_ms),
        };
        match (self.policy, self.order) {
            (Policy::Lifeboat, Some(order)) => kang::in_order(scenario, order),
            _ => scenario,
        }
    }

    fn order_name(&self) -> String {
        self.order.map_or("its own".into(), |order| order.to_string())
    }
}

fn rivals(link: Link) -> Vec<(Kind, u32)> {
    let kinds = [
        Kind::AtATime(1),
        Kind::AtATime(2),
        Kind::AtATime(4),
        Kind::AtATime(8),
        Kind::AtOnce,
        Kind::PerHost,
        Kind::Kubevirt,
        Kind::Central(Feedback::Individual),
        Kind::Central(Feedback::Aggregate),
    ];
    let with = |streams| kinds.iter().map(move |kind| (*kind, streams));
    let more = [3, 5, 6].map(|number| (Kind::AtATime(number), 1));
    match link {
        Link::Streams => with(1).chain(with(SEVERAL)).collect(),
        Link::Published => with(1).chain(more).collect(),
    }
}

fn all_runs() -> Vec<Run> {
    let mut runs = Vec::new();
    for link in [Link::Streams, Link::Published] {
        for rtt_ms in ROUND_TRIPS_MS {
            runs.push(Run { link, rtt_ms, order: None, policy: Policy::Lifeboat });
            for order in ORDERS {
                let forced = Run { link, rtt_ms, order: Some(order), policy: Policy::Lifeboat };
                runs.push(forced);
                runs.extend(rivals(link).into_iter().map(|(kind, streams)| Run {
                    policy: Policy::Rival(Rival { kind, streams, order }),
                    ..forced
                }));
            }
        }
    }
    runs
}

pub(super) fn run(options: &Options) -> Result<Outcome, String> {
    let runs = all_runs();
    let courses = over(&runs, options.threads, |run| Course::of(&run.scenario(), run.policy))?;
    let done: Vec<(Run, Course)> = runs.into_iter().zip(courses).collect();
    let mut outcome = Outcome { runs: data(&done), ..Outcome::default() };
    for link in [Link::Streams, Link::Published] {
        for rtt_ms in ROUND_TRIPS_MS {
            outcome.tables.push(table(&done, link, rtt_ms));
            outcome.figures.push(figure(&done, link, rtt_ms));
        }
    }
    outcome.tables.push(room(&done));
    outcome.goals = goals(&done);
    Ok(outcome)
}

fn data(done: &[(Run, Course)]) -> Table {
    let heading = [
        "link",
        "RTT, ms",
        "order",
        "policy",
        "total, s",
        "mean individual, s",
        "mean completion, s",
        "out by 60 s",
        "out by 120 s",
        "out by 180 s",
        "out by 200 s",
        "longest downtime, ms",
        "bytes sent",
        "link use",
        "score",
        "longest idle, s",
        "ended",
    ];
    let mut table = Table::new("", &heading);
    for (run, course) in done {
        let report = &course.report;
        let mut cells = vec![
            format!("{:?}", run.link).to_lowercase(),
            run.rtt_ms.to_string(),
            run.order_name(),
            run.policy.to_string(),
            shown(report.total_s, 2),
            shown(report.mean_individual_s, 2),
            shown(report.mean_completion_s, 2),
        ];
        cells.extend([60.0, 120.0, 180.0, 200.0].map(|at| report.out_by(at).to_string()));
        cells.extend([
            report.max_downtime_ms.to_string(),
            shown(report.bytes_sent, 0),
            shown(report.link_use, 4),
            shown(report.score, 4),
            shown(course.longest_idle_s(), 2),
            report.ended.clone(),
        ]);
        table.row(cells);
    }
    table
}

fn in_table(done: &[(Run, Course)], link: Link, rtt_ms: u64) -> Vec<&(Run, Course)> {
    done.iter().filter(|(run, _)| run.link == link && run.rtt_ms == rtt_ms).collect()
}

/// Largest first, as the seed's figures are, beside the protocol in its own order.
fn table(done: &[(Run, Course)], link: Link, rtt_ms: u64) -> Table {
    let title = match link {
        Link::Streams => format!("kang-30, {rtt_ms} ms, enough streams reach the line rate"),
        Link::Published => {
            format!("kang-30, {rtt_ms} ms, link as calibrated, one stream for each VM")
        }
    };
    let heading = [
        "policy",
        "order",
        "total",
        "mean individual",
        "mean completion",
        "out by 60/120/180 s",
        "longest pause",
        "link use",
        "score",
    ];
    let mut table = Table::new(&title, &heading);
    for (run, course) in in_table(done, link, rtt_ms) {
        if run.policy != Policy::Lifeboat && run.order != Some(Order::LargestFirst) {
            continue;
        }
        let report = &course.report;
        table.row([
            run.policy.to_string(),
            run.order_name(),
            format!("{:.0} s", report.total_s),
            format!("{:.1} s", report.mean_individual_s),
            format!("{:.0} s", report.mean_completion_s),
            [60.0, 120.0, 180.0].map(|at| report.out_by(at).to_string()).join("/"),
            format!("{} ms", report.max_downtime_ms),
            format!("{:.0} %", report.link_use * 100.0),
            format!("{:.2}", report.score),
        ]);
    }
    table
}

/// How much any schedule could gain over the best rival on the link as calibrated.
fn room(done: &[(Run, Course)]) -> Table {
    let heading = [
        "RTT",
        "no schedule is below",
        "with so many at a time",
        "best rival in any order",
        "lifeboat in its own",
    ];
    let mut table = Table::new("Scores on the link as calibrated", &heading);
    for rtt_ms in ROUND_TRIPS_MS {
        let (least, vms) = limits::score(&kang::as_published(rtt_ms));
        let best = |counts: fn(&Run) -> bool| {
            let runs =
                in_table(done, Link::Published, rtt_ms).into_iter().filter(|(run, _)| counts(run));
            shown(runs.map(|(_, course)| course.report.score).fold(f64::INFINITY, f64::min), 3)
        };
        let (rival, ours) =
            (best(|run| run.policy != Policy::Lifeboat), best(|run| run.order.is_none()));
        table.row([format!("{rtt_ms} ms"), shown(least, 3), vms.to_string(), rival, ours]);
    }
    table
}

/// VMs out by time, largest first.
fn figure(done: &[(Run, Course)], link: Link, rtt_ms: u64) -> Figure {
    let which = match link {
        Link::Streams => "streams reach the line",
        Link::Published => "link as published",
    };
    let title = format!("kang-30, {rtt_ms} ms, {which}: VMs out by time");
    let mut figure = Figure::new(&title, "time, s", "VMs out");
    for (run, course) in in_table(done, link, rtt_ms) {
        let one_stream = !matches!(run.policy, Policy::Rival(Rival { streams: 2.., .. }));
        let shown = match run.policy {
            Policy::Lifeboat => run.order.is_none(),
            Policy::Rival(_) => run.order == Some(Order::LargestFirst) && one_stream,
        };
        if shown {
            figure.line(run.policy, out_by_time(&course.report));
        }
    }
    figure
}

fn out_by_time(report: &Report) -> Vec<(f64, f64)> {
    let mut finished: Vec<f64> = report.vms.iter().filter_map(|vm| vm.finish_s).collect();
    finished.sort_by(f64::total_cmp);
    let steps = finished.into_iter().zip(0..);
    let steps =
        steps.flat_map(|(at, before)| [(at, f64::from(before)), (at, f64::from(before + 1))]);
    std::iter::once((0.0, 0.0)).chain(steps).collect()
}

fn goals(done: &[(Run, Course)]) -> Vec<Goal> {
    let mut goals = Vec::new();
    for (rtt_ms, best) in ROUND_TRIPS_MS.into_iter().zip(SEEDS_BEST) {
        let here = in_table(done, Link::Streams, rtt_ms);
        let ours = here.iter().filter(|(run, _)| run.policy == Policy::Lifeboat);
        let reports: Vec<&Report> = ours.clone().map(|(_, course)| &course.report).collect();
        let worst = |of: fn(&Report) -> f64| {
            largest(&reports.iter().map(|report| of(report)).collect::<Vec<_>>())
        };
        let name = format!("streams, {rtt_ms} ms, worst order");
        let score = format!("{name}: score (the seed's best: {best:.2})");
        goals.push(Goal::at_most(&score, worst(|report| report.score), 1.25));
        let total = worst(|report| report.total_s / report.bound_total_s);
        goals.push(Goal::at_most(&format!("{name}: total / bound"), total, 1.10));
        let own = ours.clone().find(|(run, _)| run.order.is_none());
        let out = own.map_or(f64::NAN, |(_, course)| course.report.out_by(200.0) as f64);
        let what = format!("streams, {rtt_ms} ms, its own order: VMs out by 200 s");
        goals.push(Goal::at_least(&what, out, 25.0));
    }
    for rtt_ms in ROUND_TRIPS_MS {
        goals.extend(goals_as_published(&in_table(done, Link::Published, rtt_ms), rtt_ms));
    }
    goals
}

/// On the published link: beside the best fixed k, AC and IC, each in the same order. The best fixed
/// k is the one with the best score; its total is what ours is compared with. (The k with the least
/// total has a far worse score: no schedule has both, since what k streams reach together grows ever
/// more slowly with k.)
fn goals_as_published(here: &[&(Run, Course)], rtt_ms: u64) -> Vec<Goal> {
    let mut goals = Vec::new();
    for order in ORDERS {
        let rivals = here.iter().filter(|(run, _)| run.order == Some(order));
        let best = |is: fn(Kind) -> bool| {
            let mine = rivals.clone().filter_map(|(run, course)| match run.policy {
                Policy::Rival(rival) if is(rival.kind) => Some(&course.report),
                _ => None,
            });
            mine.min_by(|left, right| left.score.total_cmp(&right.score))
        };
        let best_fixed = best(|kind| matches!(kind, Kind::AtATime(_) | Kind::AtOnce));
        let best_central = best(|kind| matches!(kind, Kind::Central(_)));
        let Some((best_fixed, best_central)) = best_fixed.zip(best_central) else { continue };
        let best_score = best_fixed.score.min(best_central.score);
        let best_total = best_fixed.total_s;
        for own in [true, false] {
            let mine = here.iter().find(|(run, _)| {
                run.policy == Policy::Lifeboat && run.order == (!own).then_some(order)
            });
            let Some((_, course)) = mine else { continue };
            let whose = if own { "own order" } else { "same order" };
            let name = format!("published, {rtt_ms} ms, {order}, {whose}");
            let (score, total) = (course.report.score, course.report.total_s);
            let what = format!("{name}: score / best of fixed k, AC, IC");
            goals.push(Goal::at_most(&what, score / best_score, 1.0));
            let what = format!("{name}: total / best fixed k's");
            goals.push(Goal::at_most(&what, total / best_total, 1.02));
        }
    }
    goals
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_link_and_order_make_tables_and_goals() {
        let mut runs = all_runs();
        runs.retain(|run| {
            let here = (run.link, run.rtt_ms) == (Link::Published, 20);
            here && run.order.is_none_or(|order| order == Order::SmallestFirst)
        });
        assert_eq!(runs.len(), 2 + rivals(Link::Published).len());
        let course = |run: Run| (run, Course::of(&run.scenario(), run.policy).unwrap());
        let done: Vec<(Run, Course)> = runs.into_iter().map(course).collect();
        for (run, course) in &done {
            assert_eq!(course.report.arrived, 30, "{run:?}");
        }
        assert_eq!(data(&done).rows.len(), done.len());
        assert_eq!(table(&done, Link::Published, 20).rows.len(), 2);
        assert_eq!(figure(&done, Link::Published, 20).lines.len(), 1);
        let here = in_table(&done, Link::Published, 20);
        assert_eq!(goals_as_published(&here, 20).len(), 4);
    }
}
