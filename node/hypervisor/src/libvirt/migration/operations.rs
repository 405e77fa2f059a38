//! The operations of [`crate::Hypervisor`] that migrate a VM.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain, sys};

use super::{
    Migrations,
    conclude::{conclude, undefine},
    offline, receive, source,
};
use crate::{
    Channel, Copy, HypervisorError, MigrationOrder, Progress, VmId,
    libvirt::{
        api::{
            callbacks::NextEvent,
            calls::{self, QUICK, SLOW, refused},
            client::{DISCARD, MAKE_READY},
            domain::{self, copy_here, end_half, refuse_over_saved_state},
            failure::Failure,
            raw, sockets, switchover,
        },
        disks::teardown,
        durable, hold,
        host::{Host, autostart, homes},
        records::arrival::Absence,
    },
};

/// How much later than this driver libvirt may learn that a process has exited.
const LIBVIRT_LAG: Duration = Duration::from_secs(5);

/// A pause after which the guest's clock is corrected.
const LONG_PAUSE: Duration = Duration::from_secs(5);

impl Migrations {
    pub(crate) async fn prepare_arrival(
        self: &Arc<Self>,
        vm: VmId,
        channels: &[Channel],
    ) -> Result<(), HypervisorError> {
        let what = MAKE_READY;
        match self.look(vm).await? {
            Copy::Absent | Copy::ShutOff | Copy::MovedAway => {}
            present => {
                return Err(refused(what, format!("this host has a copy already ({present:?})")));
            }
        }
        self.host.client.call_about(vm, what, QUICK, refuse_over_saved_state).await?;
        conclude(Arc::clone(self), vm, Absence::Unexplained).await?;
        let sockets = sockets::bound_by_qemu(channels).map(Path::to_path_buf).collect();
        let channels = channels.to_vec();
        let owner = self.host.owner.get().await?;
        let prepare = move |migrations: &Arc<Migrations>, connection: &Connect| {
            unless_recovered(&migrations.host, connection, vm, || Ok(()))?;
            let listen = |socket: std::path::PathBuf| {
                let (host, channels) = (Arc::downgrade(&migrations.host), channels.clone());
                migrations.host.activity.incoming.listen(vm, &socket, move |channel| {
                    let run = |host| receive::run(&host, vm, channel, &channels, owner);
                    host.upgrade().map_or(Ok(()), run)
                })
            };
            sockets::prepare_for_qemu(&channels, owner)
                .and_then(|()| sockets::files(&channels).map_or(Ok(()), listen))
                .map_err(|error| {
                    Failure::Refused(format!("its sockets cannot be created: {error}"))
                })
        };
        self.host.client.on_storage_once(self, vm, what, prepare).await?;
        self.arrivals.expect(vm, sockets);
        self.secured.forget(vm);
        Ok(())
    }

    pub(crate) async fn begin(
        self: &Arc<Self>,
        order: MigrationOrder,
        parallel_for: Option<u64>,
    ) -> Result<(), HypervisorError> {
        self.arrivals.forget(order.vm);
        self.host.activity.recovered.leaves(order.vm);
        source::begin(Arc::clone(self), order, parallel_for).await
    }

    pub(crate) async fn progress(
        self: &Arc<Self>,
        vm: VmId,
    ) -> Result<Option<Progress>, HypervisorError> {
        source::progress(&self.host, vm).await
    }

    pub(crate) async fn limit_rate(
        self: &Arc<Self>,
        vm: VmId,
        bytes_per_second: u64,
    ) -> Result<(), HypervisorError> {
        if self.host.activity.outgoing.before_job(vm).is_some() {
            return Err(refused(
                "limit the rate of a migration",
                "its files are still being copied",
            ));
        }
        let set =
            self.host.client.ask_qemu(vm, "limit the rate of a migration", QUICK, move |domain| {
                // In MiB per second.
                domain.migrate_set_max_speed(bytes_per_second.div_ceil(1 << 20).max(1), 0)?;
                Ok(())
            });
        set.await
    }

    pub(crate) async fn set_max_downtime(
        self: &Arc<Self>,
        vm: VmId,
        milliseconds: u64,
    ) -> Result<(), HypervisorError> {
        self.host.activity.moves.allows(vm, milliseconds);
        let set = self.host.client.ask_qemu(vm, "raise the downtime limit", QUICK, move |domain| {
            Ok(switchover::set_limit(domain, milliseconds)?)
        });
        set.await
    }

    pub(crate) async fn start_post_copy(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        source::start_post_copy(&self.host, vm).await
    }

    pub(crate) async fn pause(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        self.host.activity.moves.halts(vm);
        let pause = |domain: &Domain| Ok(domain.suspend().map(drop)?);
        self.host.client.ask_qemu(vm, "pause a VM", SLOW, pause).await
    }

    pub(crate) async fn abort(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        source::abort(&self.host, vm).await
    }

    pub(crate) async fn resume(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        let part = self.host.activity.moves.part(vm);
        let comes_home = self.host.records.arrivals.get(vm).is_some_and(|it| it.comes_home);
        let host = Arc::clone(&self.host);
        let resume = move |domain: &Domain| match copy_here(domain, part)? {
            Copy::Running => Ok(()),
            Copy::Paused => {
                if comes_home {
                    homes::attach_ports(&host, vm);
                }
                Ok(domain.resume().map(drop)?)
            }
            other => {
                Err(Failure::Refused(format!("it is not a paused, complete copy ({other:?})")))
            }
        };
        let waited = self.host.activity.unresumed.waited(vm);
        self.host.client.ask(vm, "resume a VM", SLOW, resume).await?;
        if self.host.records.arrivals.contains(vm) {
            let migrations = Arc::clone(self);
            self.host.client.runtime.spawn(async move {
                let secured = migrations.secure(vm, Copy::Running).await;
                let concluded = async { secured?; conclude(migrations, vm, Absence::Unexplained).await };
                if let Err(error) = concluded.await {
                    tracing::warn!(%vm, %error, "the VM runs, but the clean-up after its migration failed");
                }
            });
        } else {
            self.host.client.runtime.spawn(autostart::give_back(Arc::clone(&self.host), vm));
        }
        if waited > Some(LONG_PAUSE) {
            let migrations = Arc::clone(self);
            // This fails for a guest without an agent.
            self.host.client.runtime.spawn(async move {
                migrations
                    .host
                    .client
                    .ask_qemu(vm, "set a guest's clock", SLOW, domain::set_clock)
                    .await
            });
        }
        self.arrivals.over(vm);
        Ok(())
    }

    pub(crate) async fn discard(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        let discard = move |migrations: &Arc<Migrations>, connection: &Connect| {
            hold::at("discard");
            migrations.host.activity.incoming.stop(vm);
            let remove = |domain: &Domain| {
                if domain.is_active()? {
                    teardown::destroy(domain, &migrations.host.config.run_directory)?;
                }
                // What was never defined here vanished with its process.
                if domain.is_persistent()? {
                    undefine(&migrations.host, vm, domain)
                } else {
                    Ok(())
                }
            };
            unless_recovered(&migrations.host, connection, vm, || {
                calls::about(connection, vm, remove)
            })
        };
        self.host.client.on_storage_once(self, vm, DISCARD, discard).await?;
        self.host.waiting_boots.remove(vm);
        self.arrivals.over(vm);
        conclude(Arc::clone(self), vm, self.host.activity.incoming.kept_by_source(vm)).await
    }

    pub(crate) async fn forget(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        offline::confirm_delivery(&self.host, vm).await?;
        let migrations = Arc::clone(self);
        let exited = self.host.activity.moves.part(vm).exited;
        let under_way = self.host.activity.moves.is_under_way(vm);
        let forget = move |domain: &Domain| {
            let (state, reason) = raw::state(domain)?;
            // libvirt keeps the job of one that it calls failed.
            let failed = (sys::VIR_DOMAIN_PAUSED, sys::VIR_DOMAIN_PAUSED_POSTCOPY_FAILED);
            if !under_way || (state, reason) == failed {
                end_half(domain)?;
            }
            let (started, mut event) = (Instant::now(), NextEvent::new());
            while domain.is_active()? {
                if !exited || started.elapsed() > LIBVIRT_LAG {
                    return Err(Failure::Refused("a live copy is on this host".into()));
                }
                event.wait(LIBVIRT_LAG);
            }
            let definition = domain::definition_of(domain)?;
            undefine(&migrations.host, vm, domain)?;
            // Started in this moment, it would run on as a transient one, and vanish when it is shut off.
            if domain.is_active().unwrap_or(false) {
                durable::define(&domain.connect()?, &definition)?;
                return Err(Failure::Refused("it has just been started on this host".into()));
            }
            Ok(())
        };
        let host = Arc::clone(&self.host);
        let forget = move |connection: &Connect| {
            unless_recovered(&host, connection, vm, || calls::about(connection, vm, forget))?;
            homes::remove_stray_definitions(&host, connection, Some(vm))
        };
        self.host.client.call("undefine a VM", SLOW, forget).await
    }

    pub(crate) async fn restore(self: &Arc<Self>, vm: VmId) -> Result<(), HypervisorError> {
        self.host.client.call_about(vm, "destroy a leftover instance", SLOW, end_half).await?;
        autostart::give_back_shut_off(&self.host, vm).await
    }
}

/// Runs a step of a migration, unless the domain that is here comes from a recovery.
fn unless_recovered<T>(
    host: &Host,
    connection: &Connect,
    vm: VmId,
    step: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let migrated = (sys::VIR_DOMAIN_SHUTOFF, sys::VIR_DOMAIN_SHUTOFF_MIGRATED);
    let state = || calls::about(connection, vm, |domain| Ok(raw::state(domain)?));
    host.activity.recovered.unless_here(vm, || Ok(state()?.is_some_and(|it| it != migrated)), step)
}
