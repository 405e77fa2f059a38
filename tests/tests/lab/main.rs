//! The lab: `lifeboat` evacuates real QEMU guests through real libvirt between namespaces joined by
//! a shaped WAN, while things break.
//!
//! Runs only with `LIFEBOAT_LAB=1`, as root, after `tests/lab/install`; `tests/lab/test` does all
//! that. Arguments are beginnings of scenarios' names. `LIFEBOAT_PROGRAM` names the program to test
//! (built with the feature `libvirt`). With `LIFEBOAT_LAB=bench` it is the benchmark against plain
//! virsh instead (see [`bench`]), which `tests/lab/bench` starts.
//!
//! Every scenario prints what it saw, and ends with the same questions (see [`verdict`]): what does
//! each hypervisor run, what did each guest see, what did the WAN carry. One lab serves all of
//! them: the guests go from site A to site B, back, and so on. After a failure, the next scenario gets a new lab.
//! The guests' disks are shared, locked images.
//! `--full` keeps all six guests in every scenario, and repeats some in a second lab, in which the disks are copied.

mod bench;
mod cluster;
mod guests;
mod lab;
mod scenarios;
mod shares;
mod triggers;
mod verdict;
mod wait;

use std::{
    env, panic,
    process::ExitCode,
    time::{Duration, Instant},
};

use cluster::Cluster;
use guests::Guest;
use lab::Lab;
use scenarios::Scenario;

/// What the WAN carries, as daemons are told.
const CAPACITY: &str = "200Mbit/s";
/// The same, for the lab.
const RATE: &str = "200mbit";
const GUESTS: [&str; 6] = ["g1", "g2", "g3", "g4", "g5", "g6"];

fn main() -> ExitCode {
    let outcome = match env::var("LIFEBOAT_LAB").as_deref() {
        Ok("1") => {
            let words = env::args().skip(1).filter(|word| !word.starts_with('-'));
            let full = env::args().any(|word| word == "--full");
            part().and_then(|part| run(&words.collect::<Vec<_>>(), full, part))
        }
        Ok("bench") => bench::run(env::args().skip(1)),
        _ => {
            println!("lab: skipped; run it with tests/lab/test");
            return ExitCode::SUCCESS;
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lab: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The K and N of `--part=K/N`, which selects every Nth scenario from the Kth on.
fn part() -> anyhow::Result<(usize, usize)> {
    let option = env::args().find_map(|word| Some(word.strip_prefix("--part=")?.to_owned()));
    let Some(option) = option else { return Ok((1, 1)) };
    match option.split_once('/').map(|(first, step)| (first.parse(), step.parse())) {
        Some((Ok(first), Ok(step))) if (1..=step).contains(&first) => Ok((first, step)),
        _ => anyhow::bail!("--part={option} is not K/N, with K from 1 to N"),
    }
}

fn run(wanted: &[String], full: bool, (first, step): (usize, usize)) -> anyhow::Result<()> {
    let choose = |all: &[(&'static str, Scenario)], by_default: bool| -> Vec<_> {
        let named =
            |name: &str| wanted.iter().any(|beginning| name.starts_with(beginning.as_str()));
        let chosen = |name: &str| if wanted.is_empty() { by_default } else { named(name) };
        all.iter().copied().filter(|(name, _)| chosen(name)).skip(first - 1).step_by(step).collect()
    };
    let (shared, copied) = (choose(scenarios::ALL, true), choose(scenarios::COPIED, full));
    anyhow::ensure!(shared.len() + copied.len() > 0, "no scenario's name starts with {wanted:?}");
    let mut failed = run_in_turn(&shared, guests::SHARED_DISK, full)?;
    failed.extend(run_in_turn(&copied, guests::LOCAL_DISK, full)?);
    let passed = shared.len() + copied.len() - failed.len();
    println!("\nlab: {passed} passed, {} failed", failed.len());
    anyhow::ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// Returns the names of the scenarios that failed.
fn run_in_turn<'a>(
    scenarios: &[(&'a str, Scenario)],
    disk: &[&str],
    keeps_all_guests: bool,
) -> anyhow::Result<Vec<&'a str>> {
    let mut failed = Vec::new();
    let mut reusable = None;
    for (name, scenario) in scenarios {
        let mut cluster = reusable.take().map_or_else(|| set_up(disk), Ok)?;
        if !keeps_all_guests {
            scenarios::end_spare_guests(&mut cluster, name)?;
        }
        println!("\n== {name}");
        let started = Instant::now();
        let seen = panic::catch_unwind(panic::AssertUnwindSafe(|| scenario(&mut cluster)))
            .unwrap_or_else(|_| Err(anyhow::anyhow!("it panicked")));
        match seen {
            Ok(()) => {
                println!("   passed in {:.0} s", started.elapsed().as_secs_f64());
                reusable = Some(cluster);
            }
            // Its lab ends here, because what it left behind would be blamed on the next scenario.
            Err(error) => {
                println!("FAILED in {name}: {error:#}");
                cluster.print_evidence();
                failed.push(*name);
            }
        }
    }
    reusable.map_or(Ok(()), |cluster| cluster.lab.end())?;
    Ok(failed)
}

fn set_up(disk: &[&str]) -> anyhow::Result<Cluster> {
    let began = Instant::now();
    let lab = Lab::up(&[("A", &["a1", "a2"]), ("B", &["b1", "b2"])], RATE, "20ms")?;
    let cluster = Cluster::start(lab, CAPACITY)?;
    let guest = |name| Guest { name, memory_mib: 96, dirty_mb_per_sec: 1 };
    guests::boot(&cluster, &GUESTS.map(guest), disk)?;
    println!("lab: up after {:.0} s", began.elapsed().as_secs_f64());
    Ok(cluster)
}

/// How long anything may take that has no figure of its own.
const PATIENCE: Duration = Duration::from_secs(60);
