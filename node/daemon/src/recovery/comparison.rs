//! Finds out whether the disks here have all that a stopped VM has written on its owner.
//!
//! A copy that has not kept its original's modification time is read in full on both hosts. That may take longer than a
//! request lasts, so the owner reads in the background for as long as it is asked.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::try_join;
use lifeboat_hypervisor::{
    Hypervisor, VmId,
    replicas::{Contents, Definition, LocalDisk},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Recovery;
use crate::{
    drivers::{
        hypervisor::convert,
        lock,
        requests::{Client, RequestError},
        standby::{ANSWER_WITHIN, Request, ask, files},
    },
    gate::Stamp,
};

/// How long one request waits for the result.
const WAITS_FOR: Duration = Duration::from_secs(4);
/// A reading that nobody has asked about for so long is stopped.
const WANTED_FOR: Duration = Duration::from_secs(30);

type Outcome = Result<Vec<Contents>, String>;

struct Reading {
    /// The asker's name for its comparison. The VM may have run between two of them.
    id: u64,
    asked_at: watch::Sender<Instant>,
    outcome: watch::Receiver<Option<Outcome>>,
}

/// The last reading of each VM's disks for another host.
#[derive(Default)]
pub(super) struct Readings(Mutex<BTreeMap<VmId, Reading>>);

async fn read_all(hypervisor: &dyn Hypervisor, disks: Vec<LocalDisk>) -> Outcome {
    let standby = hypervisor.standby().ok_or("this driver cannot read disks")?;
    let mut all = Vec::new();
    for disk in disks {
        all.push(standby.contents(disk).await.map_err(|why| why.to_string())?);
    }
    Ok(all)
}

impl Reading {
    fn begin(id: u64, hypervisor: Arc<dyn Hypervisor>, disks: Vec<LocalDisk>) -> Self {
        let ((asked_at, asked), (sender, outcome)) =
            (watch::channel(Instant::now()), watch::channel(None));
        tokio::spawn(async move {
            let mut work = pin!(read_all(&*hypervisor, disks));
            while asked.borrow().elapsed() < WANTED_FOR && !sender.is_closed() {
                tokio::select! {
                    result = &mut work => return drop(sender.send(Some(result))),
                    () = sleep(WAITS_FOR) => {}
                }
            }
            _ = sender.send(Some(Err("nobody waited for the result".into())));
        });
        Self { id, asked_at, outcome }
    }
}

impl Recovery {
    /// Whether each disk that `definition` names is shared with the VM's owner, or has the same contents.
    pub(super) async fn has_current_disks(
        &self,
        client: &Client,
        owner: &str,
        vm: VmId,
        definition: &str,
    ) -> Result<bool, String> {
        let text = |why: RequestError| why.to_string();
        let listed = self.local.driver().local_disks(vm, Some(definition.to_owned())).await;
        let disks = listed.map_err(|why| why.to_string())?;
        if !self.local.is_reachable(owner) {
            if disks.is_empty() {
                return Ok(true);
            }
            let theirs = self.definitions.fetch(owner.to_owned(), vm).await.map_err(text)?;
            return Ok(self.local.shares_storage(&theirs).await);
        }
        let theirs: Vec<Stamp> =
            ask(client, owner, Request::LastWrites { vm }, ANSWER_WITHIN).await.map_err(text)?;
        if disks.is_empty() {
            return Ok(true);
        }
        let own = disks.clone();
        if files::blocking(move || Ok(Stamp::are_kept(&theirs, &own))).await.map_err(text)? {
            return Ok(true);
        }
        let theirs: Option<Definition> =
            ask(client, owner, Request::Describe { vm }, ANSWER_WITHIN).await.map_err(text)?;
        if let Some(theirs) = theirs
            && self.local.shares_storage(&theirs).await
        {
            return Ok(true);
        }
        tracing::info!(%vm, owner, "comparing the VM's disks with its owner's before it starts");
        let id = files::now_ms();
        let theirs = async {
            loop {
                let answer = ask(client, owner, Request::Contents { vm, id }, ANSWER_WITHIN).await;
                if let Some(outcome) = answer.map_err(text)? {
                    return outcome;
                }
            }
        };
        let (own, theirs): (_, Vec<Contents>) =
            try_join(read_all(&*self.local.hypervisor, disks), theirs).await?;
        // A manager may add a disk, but not leave one out.
        Ok((1..=own.len()).contains(&theirs.len())
            && own.iter().zip(&theirs).all(|(own, theirs)| own.is_copy_of(theirs)))
    }

    pub(crate) async fn last_writes(&self, vm: VmId) -> Result<Vec<Stamp>, RequestError> {
        if self.local.driver().unmerged().contains(&vm) {
            return Err(RequestError::failed("its last writes are still in a temporary overlay"));
        }
        let (disks, gate) = (self.local.driver().local_disks(vm, None).await?, self.gate.clone());
        files::blocking(move || Ok(gate.last_writes(convert::vm_id(vm), &disks))).await
    }

    /// The contents of a stopped VM's disks. `None` while they are being read.
    pub(crate) async fn contents(
        &self,
        vm: VmId,
        id: u64,
    ) -> Result<Option<Outcome>, RequestError> {
        let follow = |reading: &Reading| {
            reading.asked_at.send_replace(Instant::now());
            reading.outcome.clone()
        };
        let known = lock(&self.readings.0).get(&vm).filter(|it| it.id == id).map(follow);
        let mut outcome = match known {
            Some(outcome) => outcome,
            None => {
                let (disks, gate) =
                    (self.local.driver().local_disks(vm, None).await?, self.gate.clone());
                let disks =
                    files::blocking(move || Ok(gate.last_disks(convert::vm_id(vm), disks))).await?;
                let reading = Reading::begin(id, Arc::clone(&self.local.hypervisor), disks);
                let outcome = follow(&reading);
                lock(&self.readings.0).insert(vm, reading);
                outcome
            }
        };
        _ = timeout(WAITS_FOR, outcome.wait_for(Option::is_some)).await;
        Ok(outcome.borrow().clone())
    }
}
