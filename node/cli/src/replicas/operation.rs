//! Follows, reports and cancels an operation. The daemon decides when it has ended, and whether well.

mod progress;

use std::{
    path::Path,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use self::progress::Progress;
use super::{drill, is_unknown_op, recover, reworded};
use crate::{
    api::operations::{
        ID_PREFIX, Kind, OperationInfo, OperationReport, OperationRequest, Results, State,
    },
    api::{Request, Status},
    args::{CancelArgs, ReportArgs},
    connect::{Daemon, optional},
    control::ClientError,
    failure::Failure,
    follow::Interrupt,
    legible, operator,
    output::{is_verbose, print, print_json, remark},
    problem,
    render::{operations, problems::with_codes},
};

const EVERY: Duration = Duration::from_millis(250);
/// For how long a lost daemon is looked for.
const SEARCH: Duration = Duration::from_secs(60);
/// Longer than the daemon waits for other hosts.
const LISTED_WITHIN: Duration = Duration::from_secs(3);

/// Whether an ID is an operation's, and not an evacuation's.
pub(crate) fn is_id(id: &str) -> bool {
    id.to_ascii_lowercase().starts_with(ID_PREFIX)
}

async fn fetch(daemon: &Daemon, id: &str) -> Result<OperationReport, Failure> {
    daemon.ask(&OperationRequest::Operation { id: id.to_owned() }).await
}

/// The operation that was started last, on any host that answers.
pub(crate) async fn newest(daemon: &Daemon) -> Option<OperationInfo> {
    let all = daemon.call(&OperationRequest::Operations {}, LISTED_WITHIN).await;
    let all: Vec<OperationInfo> = optional("the recoveries and tests", all);
    all.into_iter().min_by_key(|it| it.age_ms)
}

/// Leaves an operation that has just been started to itself. `answer` has its ID.
pub(super) fn detach(id: &str, answer: &impl serde::Serialize, json: bool) -> Result<(), Failure> {
    match json {
        true => print_json(&with_codes(answer)),
        false => print(&format!("Detached: {}.", goes_on(id))),
    }
}

fn goes_on(id: &str) -> String {
    let id = legible::name(id);
    format!(
        "task {id} continues. `lifeboat report --follow {id}` follows it, and `lifeboat cancel {id}` ends it"
    )
}

/// Returns once the operation has ended or stalled; `None` after Ctrl-C.
async fn follow(daemon: &Daemon, id: &str) -> Result<Option<OperationReport>, Failure> {
    // Without the handler, Ctrl-C ends this process, and the operation continues all the same.
    let Ok(mut interrupt) = Interrupt::catch() else { return watch(daemon, id).await.map(Some) };
    tokio::select! {
        report = watch(daemon, id) => report.map(Some),
        () = interrupt.came() => Ok(None),
    }
}

async fn watch(daemon: &Daemon, id: &str) -> Result<OperationReport, Failure> {
    let (mut progress, mut lost_at, mut has_given_key) = (Progress::new(is_verbose()), None, false);
    loop {
        match fetch(daemon, id).await {
            Ok(report) => {
                if lost_at.take().is_some() {
                    progress.remark("Reconnected to the daemon.");
                }
                progress.show(&report);
                let info = &report.info;
                if info.state.has_ended() {
                    return Ok(report);
                }
                if info.needs_key && operator::has_key() && !has_given_key {
                    let request = OperationRequest::ResumeOperation { id: id.to_owned() };
                    daemon.ask::<OperationReport>(&request).await.map_err(reworded)?;
                    has_given_key = true;
                } else if info.stalled.is_some() {
                    return Ok(report);
                }
            }
            Err(failure) if is_final(&failure) => return Err(reworded(failure)),
            Err(failure) => {
                has_given_key = false;
                let since: &Instant = lost_at.get_or_insert_with(|| {
                    progress.remark(&format!(
                        "The daemon does not answer. The task continues when it is back; reconnecting for up to {}s.",
                        SEARCH.as_secs()
                    ));
                    Instant::now()
                });
                if since.elapsed() >= SEARCH {
                    let why = legible::name(&failure.to_string());
                    return Err(Failure::NotDone(problem!(
                        DaemonDown,
                        "{why}. When the daemon is back, {}",
                        goes_on(id)
                    )));
                }
            }
        }
        sleep(EVERY).await;
    }
}

/// Whether asking again cannot help.
fn is_final(failure: &Failure) -> bool {
    match failure {
        Failure::Refused(why) => is_unknown_op(why),
        Failure::Wrong(_) => true,
        Failure::Client(ClientError::Denied(_) | ClientError::Garbled(_)) => true,
        _ => false,
    }
}

fn verdict(info: &OperationInfo) -> Result<(), Failure> {
    match info.stalled.as_ref().or(info.failure.as_ref()) {
        Some(why) => Err(Failure::NotDone(why.legible())),
        None => Ok(()),
    }
}

fn interrupted(id: &str) -> Failure {
    Failure::other(format_args!("interrupted, but {}", goes_on(id)))
}

/// Follows it as `recover` does: prints its results, and fails unless all of its job is done.
pub(super) async fn to_the_end(
    daemon: &Daemon,
    id: &str,
    html: Option<&Path>,
    json: bool,
) -> Result<(), Failure> {
    let OperationReport { info, result } =
        follow(daemon, id).await?.ok_or_else(|| interrupted(id))?;
    match result {
        Results::Recovery(all) if json => print_json(&with_codes(&all))?,
        // The results of unfinished VMs would read as failures.
        _ if !json && !info.state.has_ended() => {
            print(&format!("\n{}", operations::operation(&info)))?
        }
        Results::Recovery(all) => recover::show(&all, info.kind == Kind::Replace, daemon).await?,
        Results::Test(all) => {
            drill::show(&all, html.filter(|_| info.state.has_ended()), json, daemon).await?
        }
    }
    verdict(&info)
}

/// `lifeboat report` without an ID, for a listed operation. Only its own host has its results.
pub(crate) async fn report_listed(
    daemon: &Daemon,
    info: &OperationInfo,
    args: &ReportArgs,
) -> Result<(), Failure> {
    if daemon.ask::<Status>(&Request::Status).await?.node == info.host {
        return report(daemon, &info.id, args, None).await;
    }
    let why = verdict(info).err().map(|why| format!("! {why}\n\n")).unwrap_or_default();
    let next = format!("To see each VM, run `lifeboat report {}` on {}.", info.id, info.host);
    print(&format!("{}\n\n{why}{}", operations::heading(info), legible::name(&next)))
}

/// `lifeboat report ID`.
pub(crate) async fn report(
    daemon: &Daemon,
    id: &str,
    args: &ReportArgs,
    html: Option<&Path>,
) -> Result<(), Failure> {
    let mut report = fetch(daemon, id).await.map_err(reworded)?;
    if html.is_some() && report.info.kind != Kind::Test {
        return Err(Failure::Usage(
            "--html needs an evacuation or a test recovery; leave it out".into(),
        ));
    }
    if args.follow {
        let id = report.info.id;
        let Some(last) = follow(daemon, &id).await? else {
            remark(&format!("No longer following: {}.", goes_on(&id)));
            return Ok(());
        };
        report = last;
    }
    let OperationReport { info, result } = &report;
    if args.client.json {
        print_json(&with_codes(&report))?;
    } else {
        let is_brief = operations::is_complete(info) && !is_verbose();
        print(&if is_brief { operations::heading(info) } else { operations::operation(info) })?;
        match result {
            _ if !info.state.has_ended() => {}
            Results::Recovery(all) => {
                recover::show(all, info.kind == Kind::Replace, daemon).await?
            }
            Results::Test(all) => print(&drill::render(all))?,
        }
        if let Some(why) = verdict(info).err().filter(|_| !args.follow) {
            print(&format!("\n! {why}"))?;
        }
    }
    if let (Some(file), Results::Test(all)) = (html, result) {
        drill::write_page(file, Some(all).filter(|_| info.state.has_ended()), daemon)
            .await
            .map_err(Failure::other)?;
    }
    if args.follow { verdict(info) } else { Ok(()) }
}

/// `lifeboat cancel ID`. Waits for the step in progress, since that decides the state of its VM.
pub(crate) async fn cancel(daemon: &Daemon, id: &str, args: &CancelArgs) -> Result<(), Failure> {
    if args.abort {
        let why =
            "--abort is for evacuations; a task ends after its step in progress, so leave it out";
        return Err(Failure::Usage(why.into()));
    }
    let request = OperationRequest::CancelOperation { id: id.to_owned() };
    let mut report: OperationReport = daemon.ask(&request).await.map_err(reworded)?;
    let id = legible::name(&report.info.id);
    if report.info.state == State::Cancelling {
        remark(&format!("Task {id} is cancelled, and ends after the step in progress."));
        report = follow(daemon, &id).await?.ok_or_else(|| {
            Failure::other(format!(
                "interrupted; task {id} stays cancelled, and `lifeboat report {id}` shows the state of each VM"
            ))
        })?;
    } else {
        remark(&format!("Task {id} had already ended."));
    }
    match args.client.json {
        true => print_json(&with_codes(&report))?,
        false => print(&operations::operation(&report.info))?,
    }
    if report.info.state.has_ended() { Ok(()) } else { verdict(&report.info) }
}
