//! The source's end of a move: starting it, adopting one that is found, and seeing its process exit.

use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use virt::{domain::Domain, sys};

use super::{
    Migrations,
    call::{Call, Offer},
    conclude::conclude,
    offline, owner_pause, send,
};
use crate::{
    Copy, HypervisorError, HypervisorEvent, MigrationOrder, Progress, RunState, VmId,
    libvirt::{
        activity::{
            moves::Attempt,
            outgoing::{Stage, Transfer},
        },
        api::{
            calls::{QUICK, SLOW, refused},
            domain::{self, id_of, job_side, progress_of},
            failure::Failure,
            process::Process,
            raw, sockets,
            state::{self, Side},
            switchover::{self, Terms},
        },
        compat::porter,
        host::{Host, autostart, metadata},
        records::arrival::Absence,
        replicas::{handover, pause},
    },
};

pub(super) const BEGIN: &str = "start a migration";
const GO_AHEAD: &str = "switch to post-copy";
/// How long `begin` waits for a refusal. A later one comes as an event.
const ACCEPTANCE: Duration = Duration::from_secs(2);
/// How often a job is asked for whose end no call of ours tells.
const JOB_POLL: Duration = Duration::from_millis(500);
const ACCEPTANCE_POLL: Duration = Duration::from_millis(50);
/// How often a VM that hangs is asked whether it has a migration under way.
const ADOPT_POLL: Duration = Duration::from_secs(2);

type Ended = oneshot::Receiver<Result<(), String>>;

/// Starts a migration and returns once libvirt has accepted it, or its files are being copied.
///
/// The work is a task of its own: giving up waiting for this does not lose track of the migration.
pub(super) async fn begin(
    migrations: Arc<Migrations>,
    order: MigrationOrder,
    parallel_for: Option<u64>,
) -> Result<(), HypervisorError> {
    let runtime = migrations.host.client.runtime.clone();
    runtime
        .spawn(start(migrations, order, parallel_for))
        .await
        .expect("starting a migration does not panic")
}

async fn start(
    migrations: Arc<Migrations>,
    order: MigrationOrder,
    parallel_for: Option<u64>,
) -> Result<(), HypervisorError> {
    let vm = order.vm;
    metadata::refuse_if_pinned(&migrations.host, vm, BEGIN).await?;
    conclude(Arc::clone(&migrations), vm, Absence::Unexplained).await?;
    let turn = handover::give_way(&migrations.host, vm).await;
    if order.shut_off {
        return offline::begin(migrations, order).await;
    }
    let call =
        Call::new(&order).map_err(|reason| refused(BEGIN, reason))?.parallel_for(parallel_for);
    let busy = || refused(BEGIN, "it is being migrated already");
    let attempt = migrations.host.activity.moves.leave(vm).ok_or_else(busy)?;
    let otherwise = Terms::measured(&order);
    let terms = if migrations.bandwidth_refused.load(Relaxed) {
        otherwise
    } else {
        Terms::by_share(&order)
    };
    let prepared = prepare(&migrations, vm, terms).await.and_then(|(name, paused)| {
        if paused {
            migrations.host.activity.moves.paused(vm, attempt);
        }
        if order.post_copy {
            migrations.host.activity.moves.goes_ahead(vm);
        }
        watch_process(&migrations.host, vm, attempt, &name);
        migrations.host.activity.outgoing.start(vm, false).ok_or_else(busy)
    });
    let transfer = prepared.inspect_err(|_| migrations.host.activity.moves.stays(vm, attempt))?;
    drop(turn);
    migrations.host.activity.moves.allows(vm, terms.limit_ms);
    migrations.host.activity.moves.set_tentative(vm, terms != otherwise);
    let offer = Offer { terms, otherwise, driver: Arc::downgrade(&migrations) };
    let (tell, mut told) = oneshot::channel();
    migrations.host.client.runtime.clone().spawn(async move {
        let result = match launch(&migrations, &order, call, offer, &transfer).await {
            Ok(ended) => {
                // `begin` may have returned already.
                let _ = tell.send(Ok(()));
                match ended {
                    Some(ended) => flat(ended.await),
                    None => Ok(()),
                }
            }
            Err(reason) => {
                migrations.host.activity.outgoing.end(vm, false);
                migrations.host.activity.moves.stays(vm, attempt);
                let Err(untold) = tell.send(Err(reason)) else { return };
                return over(migrations, vm, attempt, untold).await;
            }
        };
        let result = result
            .map_err(|reason| transfer.check().map_or_else(|why| why.to_string(), |()| reason));
        migrations.host.activity.outgoing.end(vm, result.is_ok());
        over(migrations, vm, attempt, result).await;
    });
    let answer = timeout(ACCEPTANCE, &mut told).await.ok().and_then(Result::ok);
    told.close();
    answer
        .or_else(|| told.try_recv().ok())
        .unwrap_or(Ok(()))
        .map_err(|reason| refused(BEGIN, reason))
}

/// Transfers the guest's files and has libvirt start its job. `None` if that has completed already.
async fn launch(
    migrations: &Arc<Migrations>,
    order: &MigrationOrder,
    call: Call,
    offer: Offer,
    transfer: &Arc<Transfer>,
) -> Result<Option<Ended>, String> {
    let socket = sockets::files(&order.channels).ok_or("the request has no channel for files")?;
    let (_, storage) = send::run(migrations, order, socket, transfer).await?;
    transfer.set_stage(Stage::Starting);
    transfer.check().map_err(|why| why.to_string())?;
    let mut ended =
        call.with_storage(storage).start(migrations.host.config.uri.clone(), order.vm, offer);
    if let Some(result) = accepted(&migrations.host, order.vm, &mut ended).await {
        return result.map(|()| None);
    }
    transfer.set_stage(Stage::Migrating);
    if transfer.check().is_err() {
        // It was cancelled before libvirt had a job to abort. If that has ended since, its result tells.
        let _ = abort(&migrations.host, order.vm).await;
    }
    Ok(Some(ended))
}

pub(super) async fn abort(host: &Host, vm: VmId) -> Result<(), HypervisorError> {
    // Between two calls there is no job to end: the second one is not made.
    host.activity.moves.set_tentative(vm, false);
    if let Some(transfer) = host.activity.outgoing.get(vm) {
        transfer.cancel("the migration was cancelled");
        if transfer.stage() != Stage::Migrating {
            return Ok(());
        }
    }
    host.client.ask_qemu(vm, "abort a migration", SLOW, |domain| Ok(raw::abort_job(domain)?)).await
}

/// The progress of files, disks and memory together.
pub(super) async fn progress(
    host: &Arc<Host>,
    vm: VmId,
) -> Result<Option<Progress>, HypervisorError> {
    if let Some(transfer) = host.activity.outgoing.before_job(vm) {
        return Ok(Some(transfer.progress(&raw::Job::default(), Progress::default())));
    }
    let found = host.client.call_once_about(vm, "report migration progress", |domain| {
        let Some(job) = domain::outgoing_job(domain)? else { return Ok(None) };
        Ok(Some((job, switchover::bandwidth(domain)?)))
    });
    let Some((job, bandwidth)) = found.await?.flatten() else { return Ok(None) };
    let progress = progress_of(&job, bandwidth);
    if progress.sent > 0 {
        host.activity.moves.set_tentative(vm, false);
    }
    Ok(Some(
        host.activity
            .outgoing
            .get(vm)
            .map_or(progress, |transfer| transfer.progress(&job, progress)),
    ))
}

/// Makes a VM ready to leave; returns its name, and whether its guest stands still.
async fn prepare(
    migrations: &Migrations,
    vm: VmId,
    terms: Terms,
) -> Result<(String, bool), HypervisorError> {
    // First what needs its QEMU: nothing is changed of a VM that hangs.
    let limit = migrations.host.client.ask_qemu(vm, BEGIN, QUICK, move |domain| {
        if !domain.is_active()? || domain::is_porter(domain)? {
            return Err(Failure::Refused("it has been shut off".into()));
        }
        if job_side(domain)?.is_some() {
            return Err(Failure::Refused("a migration is already in progress".into()));
        }
        Ok(terms.prepare(domain)?)
    });
    limit.await?;
    let prepare = |domain: &Domain| {
        autostart::take(domain)?;
        identify(domain)
    };
    let asked = Instant::now();
    let (name, paused) = migrations.host.client.ask(vm, BEGIN, SLOW, prepare).await?;
    Ok((name, paused && !pause::explains_state(&migrations.replication, vm, asked)))
}

/// A domain's name, and whether its guest stands still.
fn identify(domain: &Domain) -> Result<(String, bool), Failure> {
    let (state, reason) = raw::state(domain)?;
    Ok((domain.name()?, state::run_state_of(state, reason, None) == RunState::Paused))
}

/// Waits until the migration shows as a job, or has ended already: then with its result.
async fn accepted(host: &Arc<Host>, vm: VmId, ended: &mut Ended) -> Option<Result<(), String>> {
    loop {
        tokio::select! {
            biased;
            result = &mut *ended => return Some(flat(result)),
            () = sleep(ACCEPTANCE_POLL) => {}
        }
        if let Ok(Some(Side::Source)) = host.client.side(vm).await {
            return None;
        }
    }
}

/// The migration is over: tells so, and forgets it if the guest runs here.
async fn over(
    migrations: Arc<Migrations>,
    vm: VmId,
    attempt: Attempt,
    mut result: Result<(), String>,
) {
    let held = migrations.host.activity.moves.is_held(vm, attempt);
    migrations.host.activity.moves.ended(vm, attempt);
    match migrations.look(vm).await {
        Ok(Copy::Running) => {
            migrations.host.activity.moves.stays(vm, attempt);
            if held {
                owner_pause::restore(&migrations.host, vm).await;
                result = Err(owner_pause::REASON.into());
            }
            autostart::give_back(Arc::clone(&migrations.host), vm).await;
            // At worst a later migration by hand has to be told its limit.
            let reset = |domain: &Domain| Ok(switchover::reset_limit(domain)?);
            let _ = migrations
                .host
                .client
                .ask_qemu(vm, "restore the downtime limit", QUICK, reset)
                .await;
        }
        Ok(Copy::Switching) => porter::dismiss(Arc::clone(&migrations.host), vm).await,
        Ok(Copy::ShutOff) if migrations.host.client.has_crashed(vm).await => {
            result = result.map_err(|reason| format!("its QEMU crashed or was killed: {reason}"));
        }
        _ => {}
    }
    migrations.host.subscribers.publish(&HypervisorEvent::JobEnded(vm, result));
}

/// Has a guest go ahead of its memory.
pub(super) async fn start_post_copy(host: &Arc<Host>, vm: VmId) -> Result<(), HypervisorError> {
    if !host.activity.moves.goes_ahead(vm) {
        return Err(refused(GO_AHEAD, "it has no outgoing migration"));
    }
    let go = host.client.ask_qemu(vm, GO_AHEAD, QUICK, move |domain| {
        let (state, reason) = raw::state(domain)?;
        if state::is_half(state, reason) { Ok(()) } else { Ok(raw::start_post_copy(domain)?) }
    });
    go.await
}

/// Finds the migrations that are under way, after a start of the daemon or a lost connection.
pub(super) async fn adopt(migrations: Arc<Migrations>) {
    let active = migrations.host.client.call("list the VMs", QUICK, |connection| {
        let domains = connection.list_all_domains(sys::VIR_CONNECT_LIST_DOMAINS_ACTIVE)?;
        Ok(domains.iter().filter_map(id_of).collect::<Vec<_>>())
    });
    match active.await {
        Ok(active) => {
            for vm in active {
                match migrations.host.client.side(vm).await {
                    Ok(side) => adopt_one(&migrations, vm, side).await,
                    // It hangs: the others do not wait for it.
                    Err(_) => drop(
                        migrations
                            .host
                            .client
                            .runtime
                            .spawn(adopt_later(Arc::downgrade(&migrations), vm)),
                    ),
                }
            }
        }
        Err(error) => tracing::warn!(%error, "cannot list migrations in progress"),
    }
}

/// Asks again until it is answered, or the connection is lost: the next one finds everything anew.
async fn adopt_later(migrations: Weak<Migrations>, vm: VmId) {
    loop {
        sleep(ADOPT_POLL).await;
        let Some(migrations) = migrations.upgrade() else { return };
        match migrations.host.client.side(vm).await {
            Ok(side) => return adopt_one(&migrations, vm, side).await,
            Err(HypervisorError::Unreachable { .. }) => return,
            Err(_) => {}
        }
    }
}

async fn adopt_one(migrations: &Arc<Migrations>, vm: VmId, side: Option<Side>) {
    match side {
        None => {}
        Some(Side::Destination) => migrations.host.activity.moves.arriving(vm),
        Some(Side::Source) => {
            let Some(attempt) = migrations.host.activity.moves.leave(vm) else { return };
            tracing::info!(%vm, "adopted a migration in progress");
            let found =
                migrations.host.client.call_about(vm, "report a VM's name", QUICK, identify).await;
            if let Ok(Some((name, paused))) = found {
                if paused {
                    migrations.host.activity.moves.paused(vm, attempt);
                }
                watch_process(&migrations.host, vm, attempt, &name);
            }
            migrations.host.client.runtime.spawn(wait_for_job(
                Arc::downgrade(migrations),
                vm,
                attempt,
            ));
        }
    }
}

/// Waits for the end of a migration that was started by another call than ours.
async fn wait_for_job(migrations: Weak<Migrations>, vm: VmId, attempt: Attempt) {
    let Some(mut events) = migrations.upgrade().map(|it| it.host.subscribers.subscribe()) else {
        return;
    };
    while let Some(migrations) = migrations.upgrade() {
        let side = migrations.host.client.side(vm).await;
        if matches!(side, Ok(side) if side != Some(Side::Source))
            && let Ok(copy) = migrations.look(vm).await
        {
            let result = match copy {
                Copy::Running => Err("the guest resumed at the source".to_owned()),
                _ => Ok(()),
            };
            return over(migrations, vm, attempt, result).await;
        }
        drop(migrations);
        // libvirt reports a job that completes, but not one that fails while its guest runs.
        let changed = async {
            while events.recv().await.is_some_and(|it| it != HypervisorEvent::Changed(vm)) {}
        };
        let _ = tokio::time::timeout(JOB_POLL, changed).await;
    }
}

/// Watches the VM's QEMU process to its end, so that this is known before libvirt says so.
fn watch_process(host: &Arc<Host>, vm: VmId, attempt: Attempt, name: &str) {
    let _runtime = host.client.runtime.enter();
    match Process::of_domain(&host.config.run_directory, name, vm) {
        Ok(process) => {
            host.client.runtime.spawn(wait_for_exit(Arc::downgrade(host), vm, attempt, process));
        }
        Err(error) => tracing::warn!(
            "cannot watch the QEMU process of {name} ({error}); its exit is detected \
             through libvirt, slightly later"
        ),
    }
}

/// Tells that the VM's process has exited as soon as it has, if the guest stood still.
///
/// libvirt is not asked: while it clears up behind a QEMU that has exited, which takes it 0.2 s of
/// the guest's pause, it answers nothing about the domain. Whatever it would say, a guest without
/// a process does not run; whether a complete copy was made of it before, its destination knows. Where the
/// guest ran to the end, it shut down or its QEMU crashed: then nothing was given away, and the migration
/// call's own end has everyone look.
async fn wait_for_exit(host: Weak<Host>, vm: VmId, attempt: Attempt, process: Process) {
    if process.exited().await.is_ok()
        && !process.is_replaced()
        && let Some(host) = host.upgrade()
        && host.activity.moves.is_paused(vm, attempt)
        && host.activity.moves.exited(vm, attempt)
    {
        host.subscribers.publish(&HypervisorEvent::ProcessExited(vm));
    }
}

/// libvirt has stopped the VM: tells that it is gone, if libvirt says that it has moved away.
pub(super) async fn confirm_stopped(migrations: Arc<Migrations>, vm: VmId, attempt: Attempt) {
    if let Ok(Copy::MovedAway) = migrations.look(vm).await {
        migrations.host.activity.moves.exited(vm, attempt);
        migrations.host.subscribers.publish(&HypervisorEvent::SourceGone(vm));
    }
}

fn flat(result: Result<Result<(), String>, oneshot::error::RecvError>) -> Result<(), String> {
    result.unwrap_or_else(|_| Err("the migration call ended without a result".into()))
}
