//! Runs every world in every variant: as it is, with other luck, and with each constant at half and double.

use std::time::Duration;

use lifeboat_protocol::tuning::{Name, Times, Tuning};
use lifeboat_units::Span;

use super::{
    super::{Options, over::over},
    worlds::Tried,
};
use crate::r#virtual::World;

/// How often each world is run with other luck.
const LUCKS: u64 = 4;
/// What other luck delays a message by, at most.
const DELAY: Duration = Duration::from_millis(5);

/// What is another than it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    /// Nothing.
    AsItIs,
    /// What is left to chance: clocks, and messages that take a little longer now and then.
    Luck(u64),
    /// A constant.
    Constant(Name, Times),
}

impl Variant {
    /// All of them, as it is first.
    pub(super) fn all() -> Vec<Self> {
        let constants = Name::ALL
            .iter()
            .flat_map(|name| [Times::Half, Times::Two].map(|times| Self::Constant(*name, times)));
        let lucks = (1..=LUCKS).map(Self::Luck);
        std::iter::once(Self::AsItIs).chain(lucks).chain(constants).collect()
    }

    /// One run.
    pub(super) fn run(self, world: &Tried) -> Result<Run, String> {
        let mut scenario = world.scenario.clone();
        let mut tuning = Tuning::default();
        match self {
            Self::AsItIs => {}
            Self::Luck(number) => {
                scenario.seed += number * 1_000_000;
                scenario.network.jitter = Span(DELAY);
            }
            Self::Constant(name, times) => tuning = Tuning::one(name, times),
        }
        let mut world = World::tuned(&scenario, tuning)?;
        world.has_gates = true;
        let ended = world.run();
        let report = world.report(&ended);
        // A run ends when a check objects, so that VMs are left behind then, too.
        let left = report.vms.len() - report.arrived;
        let or_worse = |figure: f64| if left > 0 { f64::INFINITY } else { figure };
        Ok(Run {
            figures: [
                or_worse(report.total_s / report.bound_total_s),
                or_worse(report.mean_completion_s / report.bound_completion_s),
                or_worse(report.score),
                report.max_downtime_ms as f64,
            ],
            left,
            ended: report.ended,
            hash: report.hash,
        })
    }
}

/// What is measured of a run.
pub(super) const FIGURES: [&str; 4] =
    ["total / bound", "mean completion / bound", "score", "longest pause, ms"];

/// What came of a run.
#[derive(Debug, Clone)]
pub(super) struct Run {
    /// As [`FIGURES`] says; less is better in all.
    pub(super) figures: [f64; FIGURES.len()],
    /// VMs that were left behind when it ended.
    pub(super) left: usize,
    /// Why it ended.
    pub(super) ended: String,
    pub(super) hash: String,
}

impl Run {
    pub(super) fn fails(&self) -> bool {
        self.left > 0
    }
}

/// Every variant with its runs, one for each world.
pub(super) type Runs = Vec<(Variant, Vec<Run>)>;

/// Runs all.
pub(super) fn run(worlds: &[Tried], options: &Options) -> Result<Runs, String> {
    let variants = Variant::all();
    let pairs: Vec<(Variant, &Tried)> = variants
        .iter()
        .flat_map(|variant| worlds.iter().map(move |world| (*variant, world)))
        .collect();
    let runs = over(&pairs, options.threads, |(variant, world)| variant.run(world))?;
    let mut runs = runs.into_iter();
    let of_each = variants.into_iter();
    Ok(of_each.map(|variant| (variant, runs.by_ref().take(worlds.len()).collect())).collect())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use lifeboat_units::{ByteSize, Rate};

    use super::*;
    use crate::r#virtual::{
        experiments::sensitivity::worlds,
        scenario::{self, Evacuation, Host, Link, Scenario, Vm},
        sweep,
    };

    /// Limits that these scenarios do not reach: the floor of an estimate, the cap of a backoff, the bound on a search,
    /// and the margin that protects a higher priority.
    const LIMITS: [Name; 4] = [Name::Least, Name::TrialPauseMost, Name::TriedFirst, Name::Ample];

    /// The saved and 100 random fault scenarios, less the large ones, which take too long.
    fn others() -> impl Iterator<Item = Scenario> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/regressions");
        let entries =
            [root.join("saved"), root].into_iter().flat_map(|it| fs::read_dir(it).unwrap());
        let files = entries
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension() == Some("toml".as_ref()));
        let saved = files.map(|path| scenario::read_spec(&path).unwrap().scenario);
        saved.chain((1..=100).map(sweep::draw)).filter(|scenario| scenario.hosts.len() <= 20)
    }

    /// Many sources with slow interfaces and small VMs, so that some tokens are always being passed on.
    fn many_senders(sources: u64, mib: u64, rtt_ms: u64) -> Scenario {
        let mbit = |count: u64| Rate::from_bytes_per_sec(count * 125_000);
        let source = |number| Host { nic: mbit(100), ..Host::named(&format!("a{number}"), "a") };
        let destinations = ["b0", "b1"].map(|name| Host::named(name, "b"));
        let vm = |number: u64| {
            let memory = ByteSize((mib + number * 7 % 11 * mib / 10) << 20);
            Vm::sized(&format!("v{number}"), &format!("a{}", number % sources), memory)
        };
        let link = Link {
            rtt: Span(Duration::from_millis(rtt_ms)),
            initial: Some(mbit(sources * 60)),
            ..Link::between("a", "b", mbit(sources * 150))
        };
        Scenario {
            hosts: (0..sources).map(source).chain(destinations).collect(),
            links: vec![link],
            vms: (0..sources * 3).map(vm).collect(),
            evacuations: vec![Evacuation::of("a", "b", "a0")],
            ..Scenario::default()
        }
    }

    #[test]
    fn every_constant_changes_something() {
        let many = [many_senders(10, 24, 150), many_senders(16, 64, 20)];
        let others = many.into_iter().chain(others()).map(|scenario| Tried {
            kind: 0,
            seed: scenario.seed,
            scenario,
        });
        let mut without = Name::ALL.to_vec();
        for world in worlds::all(3).into_iter().chain(others) {
            let hash = |variant: Variant| variant.run(&world).unwrap().hash;
            let before = hash(Variant::AsItIs);
            without.retain(|name| {
                let same = |times| hash(Variant::Constant(*name, times)) == before;
                same(Times::Half) && same(Times::Two)
            });
            println!("without effect after kind {}, seed {}: {without:?}", world.kind, world.seed);
            if without == LIMITS {
                return;
            }
        }
        assert_eq!(without, LIMITS, "a constant that decides nothing should be deleted");
    }
}
