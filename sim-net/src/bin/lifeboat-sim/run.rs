//! `lifeboat-sim run`.

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use comfy_table::{Table, presets};
use lifeboat_sim_net::r#virtual::{
    World,
    report::{Report, VmReport},
    rivals::{Order, Policy, Rival, Rule, rule},
    scenario::{self, Scenario},
};
use lifeboat_units::{ByteSize, Span};

use crate::terminal::printable;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The scenario: a TOML file.
    file: PathBuf,
    /// Seed instead of the scenario's own.
    #[arg(long)]
    seed: Option<u64>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Trace the daemons' inputs and outputs from this time on (`30s`); with `--json` to
    /// standard error.
    #[arg(long, value_name = "TIME")]
    trace_from: Option<Span>,
    /// Scheduling policy: lifeboat, at-once, per-host, sequential, fixed-NUMBER, kubevirt, central-ac or
    /// central-ic. Default: the scenario's, or else lifeboat.
    #[arg(long, value_parser = rule)]
    policy: Option<Rule>,
    /// Streams per migration for a baseline policy, as far as the link allows [default: 1].
    #[arg(long)]
    streams: Option<u32>,
    /// VM order for a baseline policy: as-listed, largest-first, smallest-first or random [default:
    /// as-listed].
    #[arg(long)]
    order: Option<Order>,
}

impl Options {
    fn policy(&self, scenario: &Scenario) -> anyhow::Result<Policy> {
        let named = || scenario.policy.as_deref().and_then(|name| rule(name).ok()).flatten();
        let Some(kind) = self.policy.unwrap_or_else(named) else {
            anyhow::ensure!(
                self.streams.is_none() && self.order.is_none(),
                "--streams and --order are for another --policy than lifeboat, which decides both"
            );
            return Ok(Policy::Lifeboat);
        };
        let streams = self.streams.unwrap_or(1).max(1);
        Ok(Policy::Rival(Rival { kind, streams, order: self.order.unwrap_or(Order::AsListed) }))
    }
}

pub(crate) fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let mut spec = scenario::read_spec(&options.file)?;
    for note in &spec.notes {
        eprintln!("lifeboat-sim: {}", printable(note));
    }
    spec.scenario.seed = options.seed.unwrap_or(spec.scenario.seed);
    let mut world = World::from_spec_under(&spec, options.policy(&spec.scenario)?)
        .map_err(anyhow::Error::msg)?;
    if let Some(from) = options.trace_from {
        let json = options.json;
        let tell = move |line: String| {
            let line = printable(&line);
            if json { eprintln!("{line}") } else { println!("{line}") }
        };
        world.trace(from.0.as_millis() as u64, tell);
    }
    let ended = world.run();
    let report = world.report(&ended);
    if options.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print(&report);
    }
    Ok(ExitCode::from(u8::from(report.violation.is_some())))
}

fn print(report: &Report) {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["VM", "from", "to", "start", "finish", "took", "downtime", "end"]);
    let seconds = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.1} s"));
    let mut vms: Vec<&VmReport> = report.vms.iter().collect();
    vms.sort_by(|left, right| {
        let key = |vm: &VmReport| vm.finish_s.unwrap_or(f64::INFINITY);
        key(left).total_cmp(&key(right))
    });
    for vm in vms {
        let took = vm.finish_s.zip(vm.start_s).map(|(finish, start)| finish - start);
        table.add_row([
            printable(&vm.name),
            printable(&vm.from),
            printable(vm.to.as_deref().unwrap_or("-")),
            seconds(vm.start_s),
            seconds(vm.finish_s),
            seconds(took),
            format!("{} ms", vm.downtime_ms),
            vm.end.into(),
        ]);
    }
    println!("{table}\n");
    let bytes = |value: f64| ByteSize(value as u64);
    let (ended, after) = (&report.ended, report.virtual_s);
    match &report.violation {
        None => println!("ended             {ended} after {after:.1} virtual s"),
        Some(what) => {
            println!("ended             the check \"{ended}\" failed after {after:.1} virtual s");
            println!("                  {}", printable(what));
        }
    }
    println!("arrived           {} of {}", report.arrived, report.vms.len());
    let (total, bound) = (report.total_s, report.bound_total_s);
    println!("total             {total:.1} s, bound {bound:.1} s");
    let (mean, bound) = (report.mean_individual_s, report.bound_individual_s);
    println!("mean individual   {mean:.1} s, bound {bound:.1} s");
    let (mean, bound) = (report.mean_completion_s, report.bound_completion_s);
    println!("mean completion   {mean:.1} s, bound {bound:.1} s");
    let out: Vec<String> =
        report.out_by.iter().map(|out| format!("{} by {:.1} s", out.vms, out.seconds)).collect();
    println!("out               {}", if out.is_empty() { "none".into() } else { out.join(", ") });
    let of_all = if report.arrived < report.vms.len() { ", of those that arrived" } else { "" };
    match report.arrived {
        0 => println!("score             -"),
        _ => println!("score             {:.3} (1.0 is ideal{of_all})", report.score),
    }
    println!("longest downtime  {} ms", report.max_downtime_ms);
    let (sent, needed) = (bytes(report.bytes_sent), bytes(report.bytes_needed));
    println!("sent              {sent} of {needed} needed, {} wasted", bytes(report.bytes_wasted));
    println!("link use          {:.1} %", report.link_use * 100.0);
    println!("gossip            {} per second and node", bytes(report.gossip_bytes_per_s));
}
