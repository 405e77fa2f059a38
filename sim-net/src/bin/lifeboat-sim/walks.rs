//! `lifeboat-sim walks`: the strict ownership walks by themselves.

use std::{
    collections::BTreeMap,
    num::{NonZeroU64, NonZeroUsize},
    process::ExitCode,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use lifeboat_sim_net::model::ownership::{
    Rule, Walk, close_lease_walk, close_walk, lease_walk, strict_walk,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run the walks with leases and unattended failover instead.
    #[arg(long)]
    leases: bool,
    /// Check after every command what must hold while faults last, instead of once, and do not heal at the end.
    #[arg(long)]
    each_step: bool,
    /// Print the totals so far after every so many walks.
    #[arg(long, value_name = "WALKS")]
    progress: Option<NonZeroU64>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// How many seeds to run.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Print every step of this one seed instead.
    #[arg(long, conflicts_with_all = ["from", "seeds"])]
    trace: Option<u64>,
    /// How many walks run at once [default: one for each processor].
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

#[derive(Default)]
struct Totals {
    marks: BTreeMap<&'static str, u64>,
    walks: u64,
    safety: u64,
    liveness: u64,
}

impl Totals {
    fn add(&mut self, seed: u64, walk: &Walk) {
        self.walks += 1;
        walk.marks.iter().for_each(|mark| *self.marks.entry(mark).or_default() += 1);
        match &walk.broken {
            _ if walk.has_panicked => println!("seed {seed}: panicked"),
            Some((rule, what)) => println!("seed {seed}: breaks {:?}: {what}", rule.text()),
            None => return,
        }
        match walk.broken {
            Some((Rule::RunsAgain, _)) if !walk.has_panicked => self.liveness += 1,
            _ => self.safety += 1,
        }
    }

    fn status(&self) -> ExitCode {
        ExitCode::from(if self.safety > 0 { 1 } else { 2 * u8::from(self.liveness > 0) })
    }
}

pub(crate) fn walks(options: &Options) -> anyhow::Result<ExitCode> {
    let mut totals = Totals::default();
    let run = match (options.leases, options.each_step) {
        (false, false) => strict_walk,
        (false, true) => close_walk,
        (true, false) => lease_walk,
        (true, true) => close_lease_walk,
    };
    if let Some(seed) = options.trace {
        let walk = run(seed, true);
        println!("{}", walk.trace.join("\n"));
        totals.add(seed, &walk);
        return Ok(totals.status());
    }
    let end = options.from.checked_add(options.seeds);
    let end =
        end.ok_or_else(|| anyhow::anyhow!("the last seed is too large; lower --from or --seeds"))?;
    let (next, shared) = (AtomicU64::new(0), Mutex::new(&mut totals));
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in seeds.take_while(|it| *it < options.seeds).map(|it| options.from + it) {
            let walk = run(seed, false);
            let mut totals = shared.lock().expect("adding a result does not panic");
            totals.add(seed, &walk);
            let Totals { walks, safety, liveness, .. } = **totals;
            if options.progress.is_some_and(|every| walks % every == 0) {
                println!("{walks} walks: {safety} safety failures, {liveness} liveness failures");
            }
        }
    };
    let jobs = options.jobs.or(thread::available_parallelism().ok()).map_or(1, NonZeroUsize::get);
    thread::scope(|scope| (0..jobs).for_each(|_| _ = scope.spawn(work)));
    totals.marks.iter().for_each(|(mark, count)| println!("{count:>8}  {mark}"));
    println!(
        "seeds {} to {}: {} safety failures, {} liveness failures",
        options.from,
        end - 1,
        totals.safety,
        totals.liveness
    );
    Ok(totals.status())
}
