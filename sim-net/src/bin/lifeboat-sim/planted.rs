//! `lifeboat-sim planted`: checkers that are seen to find something.
//!
//! Only with the cargo feature `planted`: without it there is nothing to plant.

use clap::Args;

#[derive(Debug, Args)]
#[cfg_attr(not(feature = "planted"), allow(dead_code))]
pub(crate) struct Options {
    /// Maximum random scenarios per mutation.
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// Only this mutation.
    #[arg(long)]
    only: Option<String>,
    /// Use only random scenarios, not those written for a mutation.
    #[arg(long)]
    drawn: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[cfg(not(feature = "planted"))]
pub(crate) fn planted(_: &Options) -> anyhow::Result<std::process::ExitCode> {
    anyhow::bail!("this lifeboat-sim was built without mutations: build it with --features planted")
}

#[cfg(feature = "planted")]
pub(crate) use with_the_feature::planted;

#[cfg(feature = "planted")]
mod with_the_feature {
    use std::{process::ExitCode, time::Instant};

    use anyhow::Context as _;
    use lifeboat_protocol::planted::Bug;
    use lifeboat_sim_net::r#virtual::{
        checks::Check,
        scenario::{self, Scenario},
        sweep::{Failure, draw, run, run_with_bug},
    };
    use serde::Serialize;

    use super::Options;

    /// The world that was made for a bug which drawn worlds seldom meet.
    fn made_for(bug: Bug) -> Option<&'static str> {
        macro_rules! world {
            ($name:literal) => {
                Some(include_str!(concat!("../../../scenarios/planted/", $name, ".toml")))
            };
        }
        match bug {
            Bug::GrantFromReceipt => world!("grant-from-receipt"),
            Bug::TakenOverAtOnce => world!("taken-over-at-once"),
            Bug::RestartedGrantsAtOnce => world!("restarted-grants-at-once"),
            Bug::FormerLifeAnswered => world!("former-life-answered"),
            Bug::FormerAttemptBelieved => world!("former-attempt-believed"),
            Bug::ReservationForEver => world!("reservation-for-ever"),
            Bug::ResumesWithoutCommit => world!("resumes-without-commit"),
            Bug::BeyondFreeMemory => world!("beyond-free-memory"),
            Bug::ArrivesWhileEvacuated => world!("arrives-while-evacuated"),
            Bug::HeadPassedOver => world!("head-passed-over"),
            Bug::DeadIssuerAwaited => world!("dead-issuer-awaited"),
            Bug::ContestedAdded => world!("contested-added"),
            _ => None,
        }
    }

    /// With how much different luck a world that was made for a bug is tried: when exactly things happen in it changes with
    /// whatever the protocol does better.
    const LUCKS: u64 = 40;

    /// How a bug was found.
    #[derive(Debug, Serialize)]
    struct Found {
        bug: &'static str,
        about: &'static str,
        /// The check that objected; `panic` where only an assertion did; none if nothing did.
        check: Option<&'static str>,
        /// In which world: a drawn one's seed, or the one made for the bug.
        world: String,
        /// Drawn worlds that it took.
        seeds: u64,
        seconds: f64,
        what: String,
    }

    pub(crate) fn planted(options: &Options) -> anyhow::Result<ExitCode> {
        std::panic::set_hook(Box::new(|_| {}));
        let bugs: Vec<Bug> =
            match &options.only {
                // Nodes do not transfer leases. The model checker has that mutation.
                None => Bug::ALL.into_iter().filter(|bug| *bug != Bug::GiversClock).collect(),
                Some(name) => {
                    let known = Bug::ALL.map(Bug::name).join(", ");
                    let bug = Bug::ALL.into_iter().find(|bug| bug.name() == *name);
                    vec![bug.with_context(|| {
                        format!("unknown mutation \"{name}\"; choose from {known}")
                    })?]
                }
            };
        let mut all = Vec::new();
        for bug in bugs {
            let found = find(bug, options)?;
            if !options.json {
                let Found { bug, check, world, seconds, what, about, .. } = &found;
                let check = check.unwrap_or("NOT FOUND");
                println!("{bug:24}  {check:14}  {world:12}  {seconds:5.1} s  {about}\n    {what}");
            }
            all.push(found);
        }
        let sees = |check: &Check| all.iter().any(|found| found.check == Some(check.name()));
        let blind: Vec<&str> =
            Check::ALL.iter().filter(|check| !sees(check)).map(|check| check.name()).collect();
        let missed = all.iter().filter(|found| found.check.is_none()).count();
        if options.json {
            println!("{}", serde_json::to_string_pretty(&all)?);
        } else {
            println!("{} of {} mutations detected", all.len() - missed, all.len());
            if options.only.is_none() && !blind.is_empty() {
                println!("checks that found nothing: {}", blind.join(", "));
            }
        }
        let good = missed == 0 && (options.only.is_some() || blind.is_empty());
        Ok(ExitCode::from(u8::from(!good)))
    }

    /// Looks at the world that was made for the bug, then at drawn ones, until a check objects.
    fn find(bug: Bug, options: &Options) -> anyhow::Result<Found> {
        let began = Instant::now();
        let mut found = Found {
            bug: bug.name(),
            about: bug.about(),
            check: None,
            world: String::new(),
            seeds: 0,
            seconds: 0.0,
            what: format!("no check failed in {} random simulations", options.seeds),
        };
        let made = made_for(bug).filter(|_| !options.drawn).map(scenario::parse).transpose()?;
        let made = made.into_iter().flat_map(|scenario| {
            (0..LUCKS).map(move |luck| {
                let scenario = Scenario { seed: scenario.seed + luck, ..scenario.clone() };
                ("its own".to_string(), scenario)
            })
        });
        let drawn = (1..=options.seeds).map(|seed| (format!("seed {seed}"), draw(seed)));
        for (name, scenario) in made.chain(drawn) {
            found.seeds += u64::from(name.starts_with("seed"));
            let Some(failure) = failure(&scenario, Some(bug))? else { continue };
            anyhow::ensure!(
                failure_is_the_bugs(&scenario)?,
                "{}: its scenario ({name}) also fails without the mutation",
                bug.name()
            );
            found.check = Some(failure.name());
            found.world = name;
            match failure {
                Failure::Violation(violation) => {
                    found.what = format!("at {} ms: {}", violation.at_ms, violation.what);
                    break;
                }
                // An assertion has seen it; whether a check does, too, other worlds show.
                Failure::Panic(words) => found.what = words,
            }
        }
        found.seconds = began.elapsed().as_secs_f64();
        Ok(found)
    }

    fn failure(scenario: &Scenario, bug: Option<Bug>) -> anyhow::Result<Option<Failure>> {
        let outcome = match bug {
            Some(bug) => run_with_bug(scenario, bug),
            None => run(scenario),
        };
        Ok(outcome.map_err(anyhow::Error::msg)?.failure)
    }

    /// Whether nothing objects where the bug is not planted.
    fn failure_is_the_bugs(scenario: &Scenario) -> anyhow::Result<bool> {
        Ok(failure(scenario, None)?.is_none())
    }
}
