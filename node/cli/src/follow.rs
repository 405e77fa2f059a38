//! Following an evacuation to its end.
//!
//! The one who follows decides nothing: whether it looks on, is ended, or loses its daemon, the
//! evacuation goes on.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

use super::connect::Daemon;
use super::display::Display;
use super::failure::Failure;
use super::output::{is_verbose, print, print_json_line, remark};
use super::report::{
    closing::{Now, closing},
    summary,
};
use super::stale_definitions::{self, REMOVED_WITHIN};
use super::status::differences;
use super::tracker::{Tracker, Verdict};
use crate::api::peer_data::DifferenceInfo;
use crate::api::{EvacuationInfo, Request, recovered::Recovered, savings::FullReport};
use crate::control::ClientError;
use crate::render::words;
use crate::{problem, problem::Problem};

/// How often is looked.
const EVERY: Duration = Duration::from_millis(500);
/// The same while the last VM is about to arrive, so that the command ends with it.
const NEAR_THE_END: Duration = Duration::from_millis(100);
/// For how long a lost daemon is looked for.
const SEARCH: Duration = Duration::from_secs(60);

/// Ctrl-C, caught instead of killing.
pub(super) struct Interrupt {
    signal: Signal,
}

impl Interrupt {
    /// Catches it from now on.
    pub(super) fn catch() -> Result<Self, Failure> {
        let signal = signal(SignalKind::interrupt()).map_err(|error| {
            Failure::other(format!("Ctrl-C cannot be caught, so nothing was started: {error}"))
        })?;
        Ok(Self { signal })
    }

    pub(super) async fn came(&mut self) {
        if self.signal.recv().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

/// How the following ended.
enum End {
    Over {
        full: Box<FullReport>,
        verdict: Verdict,
        differences: Vec<DifferenceInfo>,
        cleanup: Result<(), Failure>,
    },
    Interrupted,
}

/// Follows until all is done, nothing can go on, it is ended, or Ctrl-C is pressed.
/// Returns the final report, or `None` after Ctrl-C.
pub(super) async fn to_the_end(
    daemon: &Daemon,
    id: &str,
    json: bool,
    mut interrupt: Interrupt,
) -> Result<Option<FullReport>, Failure> {
    let mut display = Display::new(json);
    let end = tokio::select! {
        end = watch(daemon, id, &mut display) => end,
        () = interrupt.came() => Ok(End::Interrupted),
    };
    display.close();
    match end.map_err(|failure| unread(id, failure))? {
        End::Interrupted => {
            remark(&format!("No longer following: {}", goes_on(id)));
            Ok(None)
        }
        End::Over { full, verdict, differences, cleanup } => {
            let report = &full.report;
            if json {
                print_json_line(&json!({ "report": super::report::json(&full) }))?;
            } else {
                print(&format!("\n{}\n", summary(&full, is_verbose())))?;
                if report.arrived.len() != 1 || !report.waiting.is_empty() {
                    print(&format!("`lifeboat report {id}` lists every VM."))?;
                }
            }
            if let Verdict::DoneWithout(removed) = &verdict {
                removed.iter().for_each(|text| remark(text));
            }
            let now = Now::ask(daemon).await;
            if report.evacuation.state == "done" && !now.is_partial(id) {
                remark(&stays_empty(&report.evacuation));
            }
            // While VMs are left, the error says what comes next.
            if !json && !matches!(verdict, Verdict::NotAll(_)) {
                closing(&full, &now).iter().try_for_each(|it| print(it))?;
            }
            let result = conclude(&report.evacuation, verdict);
            with_recoveries(result, id, &full.recovered).inspect_err(|_| {
                differences::problems(&differences).for_each(|text| remark(&format!("! {text}")));
            })?;
            if let Some(why) = full.restore.as_ref().and_then(|it| it.failure.as_ref()) {
                return Err(Failure::NotDone(why.legible()));
            }
            differences::refuse(&differences, "VMs may have been left behind")?;
            cleanup.map(|()| Some(*full))
        }
    }
}

fn goes_on(id: &str) -> String {
    format!(
        "the evacuation continues. `lifeboat status` shows it, `lifeboat report --follow \
         {id}` follows it again, `lifeboat cancel {id}` ends it."
    )
}

/// If nobody reads what is printed any more: that this ends nothing but the printing.
pub(super) fn unread(id: &str, failure: Failure) -> Failure {
    match failure {
        Failure::Output(error) => {
            Failure::other(format!("cannot show progress ({error}), but {}", goes_on(id)))
        }
        failure => failure,
    }
}

/// What is in force after the last VM has left.
fn stays_empty(one: &EvacuationInfo) -> String {
    format!(
        "Still drained: {0}. VMs started there are evacuated too. To reopen: `lifeboat \
         cancel {1}`.",
        one.from.join(", "),
        one.id
    )
}

/// An evacuation that needed a recovery has failed, whatever became of its other VMs.
fn with_recoveries(
    result: Result<(), Failure>,
    id: &str,
    recovered: &[Recovered],
) -> Result<(), Failure> {
    if recovered.is_empty() {
        return result;
    }
    result.and(Err(Failure::NotDone(problem!(
        VmRecovered,
        "not all VMs were migrated: {}; check the guests that `lifeboat report {id}` lists",
        words::recovered(recovered)
    ))))
}

fn conclude(one: &EvacuationInfo, verdict: Verdict) -> Result<(), Failure> {
    let id = &one.id;
    let left = match verdict {
        Verdict::Done | Verdict::DoneWithout(_) | Verdict::GoesOn => None,
        Verdict::Ended(how) => {
            let why = one.barred_by.as_ref().map(|by| format!(": {}", words::barred(one, by)));
            let why = why.unwrap_or_default();
            Some(format!("evacuation {id} was {how} before all VMs had moved{why}"))
        }
        Verdict::NotAll(missing) => Some(format!(
            "not all VMs have moved:\n  {}\n{}; `lifeboat cancel {id}` ends it.",
            missing.join("\n  "),
            match one.state.as_str() {
                "done" => "No reachable host has VMs to move, so the evacuation is done",
                _ => "The evacuation stays active and moves them when it can",
            }
        )),
    };
    let mut stand_still: Vec<Problem> = one.ended.iter().map(words::ended).collect();
    stand_still.extend(words::fallen(one));
    stand_still.extend(words::lost(one));
    let lines = Problem::join(&stand_still, "\n  ").map(String::from).unwrap_or_default();
    match (left, stand_still.is_empty()) {
        (None, true) => Ok(()),
        (None, false) => Err(Failure::NotDone(problem!(
            NotConfirmedRunning,
            "no VMs remain, but some are not confirmed running:\n  {lines}\nSee `lifeboat \
             report {id}`"
        ))),
        (Some(left), true) => Err(Failure::NotDone(problem!(
            EvacuationIncomplete,
            "{left}\nSee `lifeboat report {id}`"
        ))),
        (Some(left), false) => Err(Failure::NotDone(problem!(
            EvacuationIncomplete,
            "{left}\nMoved, but not confirmed running:\n  {lines}\nSee `lifeboat report {id}`"
        ))),
    }
}

async fn watch(daemon: &Daemon, id: &str, display: &mut Display) -> Result<End, Failure> {
    let mut tracker = Tracker::default();
    let mut lost_at: Option<Instant> = None;
    let mut done_at: Option<Instant> = None;
    loop {
        let mut pause = EVERY;
        match daemon.ask::<FullReport>(&Request::Report { id: Some(id.to_owned()) }).await {
            Ok(mut full) => {
                if lost_at.take().is_some() {
                    display.remark("Reconnected to the daemon.")?;
                }
                let recovered = tracker.take_recovered(&full.recovered);
                let (changes, verdict) = tracker.take(Instant::now(), &full.report);
                display.changes([recovered, changes].concat())?;
                display.progress(&full.report);
                if full.report.evacuation.remaining_ms.is_some_and(|left| left < 3_000) {
                    pause = NEAR_THE_END;
                }
                let is_done = matches!(verdict, Verdict::Done | Verdict::DoneWithout(_));
                done_at = is_done.then(|| done_at.unwrap_or_else(Instant::now));
                let cleanup =
                    if is_done { stale_definitions::check(daemon, id).await } else { Ok(()) };
                if cleanup.is_err() && done_at.is_some_and(|at| at.elapsed() < REMOVED_WITHIN) {
                    pause = NEAR_THE_END;
                } else if verdict != Verdict::GoesOn {
                    if is_done && cleanup.is_ok() {
                        super::unconcluded::wait(daemon, id).await;
                    }
                    let differences = differences::settled(daemon).await?;
                    super::report::side_effects::add_to(&mut full, daemon).await;
                    return Ok(End::Over { full: Box::new(full), verdict, differences, cleanup });
                }
            }
            // A daemon that was restarted hears of the evacuation again, too.
            Err(error) => {
                tracker.lost_sight();
                let since = match lost_at {
                    Some(since) => since,
                    None => {
                        display.no_news();
                        display.remark(&lost(&error))?;
                        *lost_at.insert(Instant::now())
                    }
                };
                if since.elapsed() >= SEARCH {
                    return Err(given_up(id, &error));
                }
            }
        }
        sleep(pause).await;
    }
}

fn lost(error: &Failure) -> String {
    format!(
        "{}. The evacuation continues; reconnecting for up to {}s. You can also run \
         `lifeboat status` on another host, or use --socket.",
        what_happened(error),
        SEARCH.as_secs()
    )
}

fn given_up(id: &str, error: &Failure) -> Failure {
    Failure::NotDone(problem!(
        DaemonDown,
        "{}, and did not come back. The evacuation continues; run `lifeboat report \
         --follow {id}` on another host, or use --socket",
        what_happened(error)
    ))
}

fn what_happened(error: &Failure) -> String {
    match error {
        Failure::Client(ClientError::NotRunning(path)) => {
            format!("The daemon at {} is gone", path.display())
        }
        Failure::Client(ClientError::Ended) => "The daemon closed the connection".to_owned(),
        error => format!("The daemon does not answer ({error})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::samples;

    fn of(state: &str) -> EvacuationInfo {
        EvacuationInfo { id: "7".to_owned(), state: state.to_owned(), ..samples::evacuation() }
    }

    fn check(one: &EvacuationInfo, verdict: Verdict, expect: &str) {
        match conclude(one, verdict) {
            Err(Failure::NotDone(text)) => assert!(text.to_string().contains(expect), "{text}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn who_stops_reading_hears_that_it_goes_on() {
        let broken = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let text = unread("7", Failure::Output(broken)).to_string();
        assert!(
            text.contains("but the evacuation continues") && text.contains("cancel 7"),
            "{text}"
        );
    }

    #[test]
    fn a_recovery_is_no_success() {
        assert!(with_recoveries(Ok(()), "7", &[]).is_ok());
        let result = with_recoveries(Ok(()), "7", &[samples::recovered("db", None)]);
        assert!(
            matches!(result, Err(Failure::NotDone(text)) if text.code_name() == Some("vm-recovered"))
        );
    }

    #[test]
    fn only_a_good_end_is_success() {
        let (active, done) = (of("active"), of("done"));
        assert!(conclude(&done, Verdict::Done).is_ok());
        let named = vec!["db was on a2".to_owned()];
        assert!(conclude(&done, Verdict::DoneWithout(named)).is_ok());
        check(&active, Verdict::Ended("aborted".to_owned()), "evacuation 7 was aborted");
        let missing = vec!["web cannot leave a1: no room".to_owned()];
        check(&active, Verdict::NotAll(missing), "\n  web cannot");
        check(&active, Verdict::NotAll(Vec::new()), "stays active");
        let missing = vec!["db was on a2".to_owned()];
        check(&done, Verdict::NotAll(missing), "evacuation is done");
    }

    #[test]
    fn what_has_left_and_does_not_run_is_no_success() {
        let ended = vec![samples::moved("db"), samples::moved("web")];
        let done = EvacuationInfo { ended, ..of("done") };
        let db = "db stopped on a1";
        let all = format!("no VMs remain, but some are not confirmed running:\n  {db}");
        check(&done, Verdict::Done, &all);
        check(&done, Verdict::DoneWithout(Vec::new()), "[arrived-shut-off]\n  web ");
        let left = format!("before all VMs had moved\nMoved, but not confirmed running:\n  {db}");
        check(&done, Verdict::Ended("aborted".to_owned()), &left);
        check(&done, Verdict::NotAll(Vec::new()), &format!("not confirmed running:\n  {db}"));
        let fallen = ["db", "web"].map(|name| samples::fallen(name, "unheard")).to_vec();
        let gone = vec![samples::gone("db", "with_host"), samples::gone("web", "ended")];
        let text = "not confirmed running:\n  lost on a2 when it, its hypervisor or its daemon \
             went down: db;";
        check(&EvacuationInfo { gone, ..of("done") }, Verdict::Done, text);
        let text = "not confirmed running: db, web;";
        check(&EvacuationInfo { fallen, ..of("done") }, Verdict::Done, text);
    }
}
