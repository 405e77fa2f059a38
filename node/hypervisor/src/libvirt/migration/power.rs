//! Stops and boots the guest of a restart migration.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use virt::{connect::Connect, domain::Domain, sys};

use super::{Migrations, conclude::conclude};
use crate::{
    HypervisorError, VmId,
    libvirt::{
        api::{
            calls::{self, SLOW, refused},
            failure::Failure,
            link, raw,
        },
        host::{Host, describe, homes},
        records::arrival::Absence,
        replicas::{handover, tracking},
        support::lock,
    },
    restart::PowerOrder,
};

const SHUT_DOWN: &str = "shut a guest down";
const WAKES_WITHIN: Duration = Duration::from_secs(3);
const WAKE_POLL: Duration = Duration::from_millis(20);

/// Wakes a guest that has suspended itself to memory. libvirt would list it as running after a migration.
pub(super) fn wake(domain: &Domain) -> Result<(), Failure> {
    let sleeps = || raw::state(domain).map(|(state, _)| state == sys::VIR_DOMAIN_PMSUSPENDED);
    if sleeps()? {
        domain.pm_wakeup(0)?;
        let asked = Instant::now();
        while sleeps()? && asked.elapsed() < WAKES_WITHIN {
            thread::sleep(WAKE_POLL);
        }
    }
    Ok(())
}

impl Migrations {
    pub(crate) async fn power(
        self: &Arc<Self>,
        vm: VmId,
        order: PowerOrder,
    ) -> Result<(), HypervisorError> {
        if order == PowerOrder::Define {
            return self.define_again(vm).await;
        }
        lock(&self.unbooted).remove(&vm);
        let arrival = self.host.records.arrivals.get(vm);
        if order == PowerOrder::Start && arrival.is_some_and(|it| it.was_active() == Some(false)) {
            return self.boot_arrival(vm).await;
        }
        let concluded = conclude(Arc::clone(self), vm, Absence::Unexplained).await;
        if order == PowerOrder::Start {
            concluded?;
            self.arrivals.over(vm);
            lock(&self.restarting).remove(&vm);
            return self
                .replication
                .start(vm)
                .await
                .inspect(|()| self.host.waiting_boots.remove(vm));
        }
        lock(&self.restarting).insert(vm);
        let _turn = handover::give_way(&self.host, vm).await;
        let prepare = move |host: &Arc<Host>, connection: &Connect| {
            let domain = calls::find(connection, vm)?.ok_or(Failure::Gone)?;
            if !domain.is_persistent()? {
                homes::lend_definition(host, &domain, describe::manifest(host, &domain, vm)?)?;
            }
            if let Err(error) = host.tpm_writes.make_synchronous(&domain.xml_desc(0)?) {
                tracing::warn!(%vm, %error, "cannot sync its TPM state");
            }
            if let Err(error) = tracking::keep_through_shutdown(host, vm) {
                tracing::warn!(%vm, %error, "its disks will be compared in full");
            }
            Ok(domain.is_active()?)
        };
        match self.host.client.on_storage_once(&self.host, vm, SHUT_DOWN, prepare).await? {
            false => Ok(()),
            true if order == PowerOrder::PowerOff => {
                self.host.client.ask_qemu(vm, "power a guest off", SLOW, power_off).await
            }
            true => ask_to_shut_down(&self.host, vm).await,
        }
    }
}

/// Sends only `SIGTERM`, on which QEMU pauses the guest, completes its writes and flushes its disks.
fn power_off(domain: &Domain) -> Result<(), Failure> {
    Ok(domain.destroy_flags(sys::VIR_DOMAIN_DESTROY_GRACEFUL).map(drop)?)
}

/// libvirt prefers a guest agent, and waits up to a minute for it. A request in that time presses the power button.
async fn ask_to_shut_down(host: &Host, vm: VmId) -> Result<(), HypervisorError> {
    let Ok(question) = host.client.open_question(vm, "have a guest agent shut down") else {
        let press = |domain: &Domain| {
            Ok(domain.shutdown_flags(sys::VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN).map(drop)?)
        };
        return host.client.ask_qemu(vm, SHUT_DOWN, SLOW, press).await;
    };
    let uri = host.config.uri.clone();
    let ask = move || {
        let connection = link::open(&uri).map_err(Failure::from);
        if let Err(failure) =
            connection.and_then(|it| calls::about(&it, vm, |domain| Ok(domain.shutdown()?)))
        {
            tracing::info!(%vm, %failure, "cannot {SHUT_DOWN}");
        }
        drop(question);
    };
    let spawned = thread::Builder::new().name("shut-down".into()).spawn(ask);
    spawned.map(drop).map_err(|error| refused(SHUT_DOWN, error.to_string()))
}
