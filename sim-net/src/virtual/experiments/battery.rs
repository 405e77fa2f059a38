//! Eight hosts with 80 VMs share a battery that is too short. How many VMs leave live if empty hosts switch off?

use std::f64::consts::TAU;

use lifeboat_units::{ByteSize, Rate};

use super::{
    Goal, Options, Outcome, Table,
    numbers::shown,
    over::over,
    plain::{CAPACITY, seconds},
};
use crate::{
    random::SplitMix,
    r#virtual::{
        World,
        scenario::{Battery, Evacuation, Host, Link, Scenario, Spec, Vm},
        world::Ended,
    },
};

const RUNTIME_S: f64 = 450.0;
/// How many times the runtime the evacuation needs, and the part of the VMs that should leave.
const GOALS: [(f64, f64); 2] = [(1.5, 0.99), (2.0, 0.87)];
/// The sites that also run without the setting: one in so many.
const COMPARED_EVERY: u64 = 10;

/// Idle VMs of log-normal sizes, which need `needs` times the runtime at the rate that the link leaves them.
pub(crate) fn site(seed: u64, (hosts, vms): (usize, usize), runtime_s: f64, needs: f64) -> Spec {
    let mut random = SplitMix::named(seed, "battery site");
    let mut uniform = || random.between(1, 1 << 32) as f64 / (1_u64 << 32) as f64;
    let size = |_| (0.8 * (-2.0 * uniform().ln()).sqrt() * (TAU * uniform()).cos()).exp();
    let sizes = Vec::from_iter((0..vms).map(size));
    let rate = Rate::from_bytes_per_sec(CAPACITY);
    let link = Link { initial: Some(rate), ..Link::between("here", "there", rate) };
    let usable = CAPACITY as f64 * f64::from(1000 - link.reserve_permille) / 1000.0;
    let unit = needs * runtime_s * usable / sizes.iter().sum::<f64>();
    let sources = Vec::from_iter((1..=hosts).map(|number| format!("here{number}")));
    let vm = |(index, size): (usize, &f64)| {
        Vm::sized(&format!("vm{index}"), &sources[index % hosts], ByteSize((size * unit) as u64))
    };
    let all = sources.iter().map(|name| (&name[..], "here"));
    let all = all.chain([("there1", "there"), ("there2", "there")]);
    let host = |(name, site)| Host { memory: ByteSize(1 << 40), ..Host::named(name, site) };
    let evacuation = Evacuation::of("here", "there", "there1");
    let mut battery = Battery::shared_by(sources.clone(), seconds(runtime_s));
    (battery.at, battery.load_permille) = (evacuation.at, Some(600));
    let scenario = Scenario {
        seed,
        hosts: all.map(host).collect(),
        links: vec![link],
        vms: sizes.iter().enumerate().map(vm).collect(),
        evacuations: vec![evacuation],
        ..Scenario::default()
    };
    Spec { batteries: vec![battery], ..Spec::from(scenario).with_permits() }
}

/// The number of VMs that have left.
pub(crate) fn saved(spec: &Spec) -> Result<usize, String> {
    let mut world = World::from_spec(spec)?;
    match world.run() {
        Ended::Violated(found) => Err(format!("seed {}: {}", spec.scenario.seed, found.what)),
        _ => Ok(world.vms.values().filter(|vm| vm.safe.is_some()).count()),
    }
}

pub(super) fn run(options: &Options) -> Result<Outcome, String> {
    const VMS: usize = 80;
    let mut outcome = Outcome {
        runs: Table::new("", &["needs / runtime", "seed", "with the setting", "without"]),
        ..Outcome::default()
    };
    let heading = ["needs / runtime", "without the setting, %", "with it, %", "worst site, %"];
    let mut table = Table::new("VMs that leave live", &heading);
    for (needs, goal) in GOALS {
        let runs = over(&Vec::from_iter(0..options.seeds), options.threads, |seed| {
            let spec = site(*seed, (8, VMS), RUNTIME_S, needs);
            let without =
                (seed % COMPARED_EVERY == 0).then(|| spec.clone().without_switching_off());
            Ok((saved(&spec)?, without.as_ref().map(saved).transpose()?))
        })?;
        let part = |all: Vec<usize>| all.iter().sum::<usize>() as f64 / (all.len() * VMS) as f64;
        let with = part(runs.iter().map(|it| it.0).collect());
        let without = part(runs.iter().filter_map(|it| it.1).collect());
        let worst = part(runs.iter().map(|it| it.0).min().into_iter().collect());
        table.row([needs, without * 100.0, with * 100.0, worst * 100.0].map(|it| shown(it, 1)));
        outcome.goals.push(Goal::at_least(&format!("part that leaves at {needs}"), with, goal));
        for (seed, (with, without)) in runs.iter().enumerate() {
            let without = without.map(|it| it.to_string()).unwrap_or_default();
            outcome.runs.row([needs.to_string(), seed.to_string(), with.to_string(), without]);
        }
    }
    outcome.tables.push(table);
    Ok(outcome)
}
