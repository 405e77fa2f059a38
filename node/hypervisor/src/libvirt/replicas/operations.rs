//! The operations of [`crate::replicas::Standby`].

use std::{collections::BTreeSet, os::unix::net::UnixStream, sync::Arc, thread, time::Duration};

use lifeboat_replica::{
    round::{Outcome, Task},
    target::ReplicaHost,
};
use tokio::sync::oneshot;
use virt::connect::Connect;

use super::{
    Replication, definitions, device_state, idle, local_disks, media, merge, promotion, recovery,
    retirement, round, seal, start, storage, tracking, trial, update, upkeep,
};
use crate::{
    HypervisorError, RunState, VmId,
    files::{channel::FileChannel, local::LocalFiles},
    libvirt::{
        activity::{interrupt::Interrupt, phase::Work},
        admission::presence,
        api::{
            calls::{self, refused},
            domain::refuse_if_it_hangs,
            failure::Failure,
            link,
        },
        disks::overlay,
        drill,
        host::{Host, describe, programs, started},
        needs::platform::Part,
        records::{protection, replica},
        support::lock,
    },
    points::Barrier,
    preflight::Finding,
    replicas::{Current, Definition, DeviceState, Prospect, Protected, Replica, Round, Terms},
};

const FINDS_WITHIN: Duration = Duration::from_secs(1);

impl Replication {
    pub(crate) fn protected(&self) -> Vec<Protected> {
        let protected = |vm| {
            let record = self.host.records.protections.get(vm)?;
            let pending_bytes = self.host.estimates.left_in_round(vm, |name| record.is_blank(name));
            let is_off = self.host.listed.vm(vm).is_some_and(|it| it.state == RunState::ShutOff);
            let is_new_template =
                is_off && self.definitions.has_other_template(vm, &record.templates);
            let protection::Protection { name, terms, obsolete, last, verification, .. } = record;
            Some(Protected {
                vm,
                name,
                terms,
                obsolete,
                last,
                pending_bytes,
                verification,
                is_missing: lock(&self.missing).contains(&vm),
                is_off,
                is_new_template,
            })
        };
        self.host.records.protections.vms().into_iter().filter_map(protected).collect()
    }

    pub(crate) async fn set_terms(
        self: &Arc<Self>,
        vm: VmId,
        terms: Option<Terms>,
    ) -> Result<(), HypervisorError> {
        let work = move |replication: &Arc<Replication>,
                         connection: &Connect,
                         _: &Arc<Interrupt>| {
            replication.host.records.check(vm)?;
            let protections = &replication.host.records.protections;
            let before = protections.get(vm).and_then(|record| record.terms);
            let same_host =
                before.as_ref().zip(terms.as_ref()).is_some_and(|(old, new)| old.host == new.host);
            let has_point = protections.get(vm).is_some_and(|it| it.last.is_some());
            if same_host && has_point && terms.as_ref().is_some_and(|it| it.has_seed) {
                return Err(Failure::Refused(
                    "the VM has a replica there already; leave out --seed, or run `lifeboat unprotect` first".into(),
                ));
            }
            // A new interval does not interrupt a round.
            let needs_turn = !same_host || replication.host.activity.is_migrating(vm);
            let _turn = needs_turn
                .then(|| replication.host.activity.begin(vm, Work::Change))
                .transpose()?;
            let domain = calls::find(connection, vm)?;
            let name = domain.as_ref().map(virt::domain::Domain::name).transpose()?;
            let excluded = terms.as_ref().map(|it| &it.excluded).filter(|it| !it.is_empty());
            if let Some((domain, excluded)) = domain.as_ref().zip(excluded)
                && before.as_ref().is_none_or(|it| it.excluded != *excluded)
            {
                local_disks::check_excluded(domain, excluded)?;
            }
            if terms.is_none() {
                // An overlay is looked for only while the VM has a record.
                upkeep::settle(replication, vm, domain.as_ref())?;
                if let Some(Some(Finding { problem, fix, .. })) =
                    domain.as_ref().map(merge::obstacle).transpose()?
                {
                    return Err(Failure::Refused(format!("{problem}; {fix}")));
                }
                if domain.as_ref().map(overlay::is_on).transpose()? == Some(true) {
                    return Err(Failure::Refused(match seal::is_pending(&replication.host, vm) {
                        true => "its earlier recovery points are still being copied off its disks, so it stays protected; try again when `lifeboat doctor` no longer reports that".into(),
                        false => "its temporary overlay is not merged yet; try again".into(),
                    }));
                }
            } else if name.is_none() {
                return Err(Failure::Refused("the VM is not on this host".into()));
            }
            protections.change(vm, |record| {
                record.name = name.unwrap_or_else(|| record.name.clone());
                record.set_terms(terms);
                // An operator who has edited a volume expects that in the point that follows.
                record.doubt_rest();
            })?;
            if !same_host {
                replication.host.estimates.set_pending(vm, None);
                replication.host.estimates.set_left(vm, None);
                replication.idle.forget(vm);
                upkeep::settle(replication, vm, domain.as_ref())?;
            }
            Ok(())
        };
        on_thread(self, "change a VM's protection", work).await
    }

    pub(crate) async fn forget_obsolete(
        self: &Arc<Self>,
        vm: VmId,
        host: String,
    ) -> Result<(), HypervisorError> {
        let work = move |replication: &Arc<Replication>, _: &Connect| {
            Ok(replication
                .host
                .records
                .protections
                .change(vm, |record| record.obsolete.retain(|it| *it != host))?)
        };
        self.host.client.on_storage(self, "change a VM's protection", work).await
    }

    pub(crate) async fn warnings(&self, vm: VmId) -> Result<Vec<Finding>, HypervisorError> {
        let work = move |host: &Arc<Host>, connection: &Connect| {
            let domain = calls::find(connection, vm)?.ok_or(Failure::Gone)?;
            refuse_if_it_hangs(&domain)?;
            let manifest = describe::manifest(host, &domain, vm)?;
            let mut all = manifest.findings.clone();
            all.retain(|it| !it.blocks && !it.code.ends_with("-lost"));
            all.extend(tracking::warning(host, &manifest));
            let emulator = manifest.definitions().next().and_then(|it| Part::Emulator.in_text(it));
            all.extend(programs::lacking_backups(connection, emulator.as_deref()));
            all.extend(merge::obstacle(&domain)?);
            Ok(all)
        };
        self.host.client.on_storage_once(&self.host, vm, "check a VM's protection", work).await
    }

    pub(crate) async fn find_missing(self: &Arc<Self>) {
        let Some(first) = self.host.records.protections.vms().first().copied() else { return };
        let work = |replication: &Arc<Replication>, connection: &Connect| {
            upkeep::find_missing(replication, connection);
            Ok(())
        };
        let found = self.host.client.on_storage_once(self, first, "look for deleted VMs", work);
        // The last result stands while libvirt or the storage does not answer.
        let _ = tokio::time::timeout(FINDS_WITHIN, found).await;
    }

    pub(crate) async fn maintain(self: &Arc<Self>) {
        if !self.host.records.protections.vms().is_empty()
            || !self.host.records.replicas.vms().is_empty()
            || !self.host.records.histories.vms().is_empty()
            || !self.host.records.copies.vms().is_empty()
            || !promotion::candidates(&self.host).is_empty()
        {
            let work =
                |replication: &Arc<Replication>, connection: &Connect, _: &Arc<Interrupt>| {
                    promotion::maintain(&replication.host, connection);
                    upkeep::run(replication, connection);
                    let tried = trial::maintain(&replication.host, connection);
                    maintain_points(&replication.host, connection).and(tried)
                };
            if let Err(error) = on_thread(self, "look at protected VMs", work).await {
                crate::retries::failed("maintain the replicas and recovery points", error);
            }
        }
    }

    pub(crate) async fn replicate(
        self: &Arc<Self>,
        vm: VmId,
        stream: UnixStream,
        verify: bool,
        barrier: Option<Box<dyn Barrier>>,
    ) -> Result<Round, HypervisorError> {
        let outcome = self.advance(vm, stream, Task::complete(verify), barrier).await?;
        let last = self.host.records.protections.get(vm).and_then(|it| it.last);
        Ok(Round { repaired_bytes: outcome.verdict, ..last.unwrap_or_default() })
    }

    pub(crate) async fn advance(
        self: &Arc<Self>,
        vm: VmId,
        stream: UnixStream,
        task: Task,
        barrier: Option<Box<dyn Barrier>>,
    ) -> Result<Outcome, HypervisorError> {
        let work = move |replication: &Arc<Replication>,
                         connection: &Connect,
                         interrupt: &Arc<Interrupt>| {
            round::run(replication, connection, vm, stream, interrupt, &task, barrier.as_deref())
        };
        on_thread(self, "replicate a VM", work).await
    }

    /// A VM whose storage does not answer counts as changed.
    pub(crate) async fn unchanged(self: &Arc<Self>, vms: Vec<VmId>) -> Vec<Current> {
        let replication = Arc::clone(self);
        let check = move || replication.idle.check(&replication.host, vms);
        self.host.client.storage.run(FINDS_WITHIN, check).await.unwrap_or_default()
    }

    pub(crate) async fn confirm(
        &self,
        source: String,
        at_ms: u64,
        points: Vec<Current>,
    ) -> Vec<VmId> {
        let host = Arc::clone(&self.host);
        let confirm = move || {
            let accepted = points.into_iter().filter(|it| idle::confirm(&host, &source, at_ms, it));
            accepted.map(|it| it.vm).collect()
        };
        self.host.client.storage.run(calls::QUICK, confirm).await.unwrap_or_default()
    }

    pub(crate) async fn receive(
        self: &Arc<Self>,
        vm: VmId,
        stream: UnixStream,
        sender: Option<(String, String)>,
    ) -> Result<(), HypervisorError> {
        let qemu = self.host.owner.get().await?;
        let work = move |replication: &Arc<Replication>,
                         connection: &Connect,
                         interrupt: &Arc<Interrupt>| {
            interrupt.watch(&stream)?;
            let channel = FileChannel::new(stream);
            let turn = replication.host.activity.begin_while(vm, Work::Round, interrupt, |_| true);
            let received = turn.map_err(Failure::from).and_then(|_turn| {
                promotion::settle(&replication.host, connection, vm)?;
                update::run_round(&replication.host, vm, &channel, qemu, sender)
            });
            received.inspect_err(|failure| channel.fail_and_drain(&failure.to_string()))
        };
        on_thread(self, "update a replica", work).await
    }

    pub(crate) async fn replicas(self: &Arc<Self>) -> Result<Vec<Replica>, HypervisorError> {
        let (replication, what) = (Arc::clone(self), "list the replicas");
        if replication.host.records.replicas.vms().is_empty()
            && replication.host.records.replicas.faults().is_empty()
        {
            return Ok(Vec::new());
        }
        let list = self.host.client.storage.run(calls::QUICK, move || {
            let replicas = &replication.host.records.replicas;
            let mut vms = BTreeSet::from_iter(replicas.vms());
            vms.extend(replicas.faults().into_iter().filter_map(|(vm, _)| vm));
            // Its files are then the VM's own.
            vms.retain(|vm| {
                replication.host.listed.vm(*vm).is_none()
                    || replication.host.activity.is_migrating(*vm)
                    || !replicas.get(*vm).is_some_and(|it| it.is_promoted(&LocalFiles))
            });
            let report = |vm| match replicas.check(vm) {
                Ok(()) => {
                    let mut stored = replica::report(vm, &replicas.get(vm)?);
                    stored.findings.extend(trial::of_replica(&replication.host, vm));
                    let interim = replication.host.activity.incoming.interim_age_ms(vm);
                    Some(Replica { age_ms: interim.or(stored.age_ms), ..stored })
                }
                Err(error) => Some(storage::report_unreadable(&replication.host, vm, &error)),
            };
            vms.into_iter().filter_map(report).collect()
        });
        list.await.map_err(|_| refused(what, "their storage does not answer"))
    }

    /// `is_replaced`: another replica takes its place, and no operator has given it up.
    pub(crate) async fn delete_replica(
        self: &Arc<Self>,
        vm: VmId,
        is_replaced: bool,
    ) -> Result<(), HypervisorError> {
        let work =
            move |replication: &Arc<Replication>, connection: &Connect, _: &Arc<Interrupt>| {
                replication.host.records.check(vm)?;
                if replication.host.records.replicas.get(vm).is_none() {
                    return Ok(());
                }
                let _turn = replication.host.activity.begin(vm, Work::Change)?;
                if !is_replaced {
                    replication.host.target(vm).give_up_originals(|_| true)?;
                }
                delete_replica(&replication.host, connection, vm)
            };
        on_thread(self, "delete a replica", work).await
    }

    pub(crate) async fn definitions(
        self: &Arc<Self>,
    ) -> Result<Vec<(VmId, Option<Definition>)>, HypervisorError> {
        definitions::all(self).await
    }

    pub(crate) async fn check_recovery(
        self: &Arc<Self>,
        vm: VmId,
        kept: Option<Definition>,
    ) -> Result<Prospect, HypervisorError> {
        let work = move |replication: &Arc<Replication>, connection: &Connect| {
            replication.host.records.check(vm)?;
            recovery::check(&replication.host, connection, vm, kept)
        };
        self.host.client.on_storage_once(self, vm, "check a VM's recovery", work).await
    }

    pub(crate) async fn recover(
        self: &Arc<Self>,
        vm: VmId,
        kept: Option<Definition>,
        at_ms: Option<u64>,
    ) -> Result<Prospect, HypervisorError> {
        let qemu = self.host.owner.get().await?.map(|owner| (owner.user, owner.group));
        let work =
            move |replication: &Arc<Replication>, connection: &Connect, _: &Arc<Interrupt>| {
                replication.host.records.check(vm)?;
                recovery::recover(&replication.host, connection, vm, kept, at_ms, qemu)
            };
        on_thread(self, "recover a VM", work).await
    }

    pub(crate) async fn start(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        let work =
            move |replication: &Arc<Replication>, connection: &Connect, _: &Arc<Interrupt>| {
                // An unreadable record may be that of an unfinished migration.
                if replication
                    .host
                    .records
                    .arrivals
                    .check(vm)
                    .and(replication.host.records.departures.check(vm))
                    .is_err()
                {
                    replication.host.records.check(vm)?;
                }
                // A merge locks its images.
                let turn = replication.host.activity.begin(vm, Work::Start);
                if let Err(phase) = turn
                    && phase.is_migration()
                {
                    return Err(phase.into());
                }
                if turn.is_ok() {
                    promotion::try_settle(&replication.host, connection, vm);
                }
                calls::about(connection, vm, |domain| start::boot(&replication.host, domain))
            };
        on_thread(self, "start a VM", work).await?.ok_or(HypervisorError::NoSuchVm(vm))?;
        started::secure(&self.host, vm).await
    }

    pub(crate) async fn renew_generation_id(&self, vm: VmId) -> Result<(), HypervisorError> {
        let what = "give a VM a new generation ID";
        self.host.client.ask(vm, what, calls::SLOW, start::renew_generation_id).await
    }

    pub(crate) async fn retire(self: &Arc<Self>, vm: VmId) -> Result<bool, HypervisorError> {
        let work =
            move |replication: &Arc<Replication>, connection: &Connect, _: &Arc<Interrupt>| {
                replication.host.records.check(vm)?;
                retirement::retire(replication, connection, vm)
            };
        on_thread(self, "undefine a recovered VM", work).await
    }

    pub(crate) async fn shares_storage(
        self: &Arc<Self>,
        kept: Definition,
    ) -> Result<bool, HypervisorError> {
        let vm = kept.summary.vm;
        let work = move |replication: &Arc<Replication>, connection: &Connect| {
            recovery::shares_storage(&replication.host, connection, kept)
        };
        self.host.client.on_storage_once(self, vm, "look for a VM's shared disks", work).await
    }

    pub(crate) async fn device_state(
        &self,
        vm: VmId,
        has_contents: bool,
    ) -> Result<Vec<DeviceState>, HypervisorError> {
        let work = move |host: &Arc<Host>, _: &Connect| device_state::read(host, vm, has_contents);
        self.host.client.on_storage(&self.host, "read a replica's device state", work).await
    }

    pub(crate) async fn stop(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        let work = move |replication: &Arc<Replication>,
                         connection: &Connect,
                         _: &Arc<Interrupt>| {
            calls::about(connection, vm, |domain| retirement::stop(&replication.host, vm, domain))
                .map(drop)
        };
        on_thread(self, "power off a VM", work).await
    }

    pub(crate) async fn release(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        let work =
            move |replication: &Arc<Replication>, connection: &Connect, _: &Arc<Interrupt>| {
                retirement::release(&replication.host, connection, vm)
            };
        on_thread(self, "forget a VM's protection", work).await
    }

    pub(crate) fn is_migrating(&self, vm: VmId) -> bool {
        self.host.activity.is_migrating(vm)
    }
}

/// The caller has the VM's turn.
fn delete_replica(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    promotion::settle(host, connection, vm)?;
    let replica = host.records.replicas.get(vm).unwrap_or_default();
    storage::refuse_if_used(host, connection, &replica)?;
    if host.target(vm).has_minimum() {
        storage::try_keep_points(host, vm, None)?;
    } else if host.target(vm).keeps_points(&replica) {
        storage::keep_points(host, vm, None);
    }
    // A VM that lives here needs the read-only files.
    storage::delete(host, vm, calls::find(connection, vm)?.is_none().then_some(connection))
}

/// Deletes what had to wait: a replica that could not be read, and files that recovery points needed.
fn finish_deletions(host: &Host, connection: &Connect, vm: VmId) -> Result<(), Failure> {
    let is_back = || {
        let replica = host.records.replicas.get(vm).filter(|it| it.is_discarded);
        replica.is_some_and(|it| presence::check(host, vm, &it).is_none())
    };
    if host.activity.is_migrating(vm) || !is_back() && media::due(host, vm).is_empty() {
        return Ok(());
    }
    host.records.check(vm)?;
    let Ok(_turn) = host.activity.begin(vm, Work::CleanUp) else { return Ok(()) };
    if is_back() {
        delete_replica(host, connection, vm)?;
    }
    media::release(host, connection, vm)
}

fn maintain_points(host: &Arc<Host>, connection: &Connect) -> Result<(), Failure> {
    let histories = host.records.histories.vms();
    if let Err(error) = host.records.histories.running_time.save_if_due() {
        crate::retries::failed("store the time by which recovery points expire", error);
    }
    for vm in BTreeSet::from_iter([host.records.replicas.vms(), histories.clone()].concat()) {
        if let Err(failure) = finish_deletions(host, connection, vm) {
            crate::retries::failed(format!("delete the spare files of VM {vm}'s replica"), failure);
        }
    }
    histories.iter().for_each(|vm| seal::soon(host, *vm));
    histories.iter().for_each(|vm| seal::convert_soon(host, *vm));
    drill::end_abandoned(host, connection)?;
    host.records.replicas.vms().into_iter().for_each(|vm| storage::merge_backlogs_soon(host, vm));
    for (vm, files) in host.test_copies() {
        files.iter().try_for_each(|file| host.target(vm).make_room(file, 0))?;
    }
    for vm in histories.into_iter().filter(|vm| host.target(*vm).is_expiry_due()) {
        if let Ok(_turn) = host.activity.begin(vm, Work::CleanUp) {
            host.target(vm).expire()?;
        }
    }
    Ok(())
}

/// Runs work without a deadline, on a thread and a connection of its own. Dropping the future interrupts it.
pub(crate) async fn on_thread<T: Send + 'static>(
    replication: &Arc<Replication>,
    what: &'static str,
    work: impl FnOnce(&Arc<Replication>, &Connect, &Arc<Interrupt>) -> Result<T, Failure>
    + Send
    + 'static,
) -> Result<T, HypervisorError> {
    struct Guard(Arc<Interrupt>);
    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.trigger("it was interrupted");
        }
    }
    let (guard, (sender, receiver)) = (Guard(Arc::default()), oneshot::channel());
    let (replication, interrupt) = (Arc::clone(replication), Arc::clone(&guard.0));
    let spawned = thread::Builder::new().name("standby".into()).spawn(move || {
        let connection = link::open(&replication.host.config.uri).map_err(Failure::from);
        let result = connection.and_then(|connection| work(&replication, &connection, &interrupt));
        let why = |failure: Failure| {
            interrupt.check().map_or_else(|why| why.to_string(), |()| failure.to_string())
        };
        // Nobody waits if the future was dropped.
        let _ = sender.send(result.map_err(why));
    });
    spawned.map_err(|error| refused(what, error.to_string()))?;
    receiver.await.unwrap_or_else(|error| Err(error.to_string())).map_err(|why| refused(what, why))
}
