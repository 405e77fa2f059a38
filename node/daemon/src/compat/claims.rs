//! The recoveries that involve a host without ownership records. Every reachable host stores a *claim* first.
//!
//! Invariants:
//! - a host stores no two open claims that send one VM from one source to different targets. Recoveries ask the
//!   hosts in one order, so only one of two that run at once gets through;
//! - a host that has just told a booting source "no claims" takes no new claim about that source;
//! - a claim stays until each host that it fences has dealt with it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, Instant},
};

use anyhow::Context;
use lifeboat_hypervisor::VmId;
use serde::{Deserialize, Serialize};

use crate::drivers::replicas::lock;

/// Longer than it takes for a host that asks to be heard by the protocol too.
const ASKED_LATELY: Duration = Duration::from_secs(10);
/// A claim is repeated only by a host that was unreachable when it was settled.
const SETTLED_KEPT: usize = 2000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) id: u64,
    pub(crate) vm: VmId,
    pub(crate) name: String,
    /// The lost host that had the VM.
    pub(crate) source: String,
    pub(crate) target: String,
    /// The hosts that were unreachable, and so might have the VM.
    pub(crate) fences: BTreeSet<String>,
    /// Whether the VM has been defined at the target.
    pub(crate) completed: bool,
}

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
struct Record {
    claims: Vec<Claim>,
    /// The claims about this host that it has dealt with, oldest first.
    settled: Vec<u64>,
}

impl lifeboat_store::Format for Record {
    const KIND: &'static str = "recoveries";
    const VERSION: u32 = 1;
}

pub(crate) struct Claims {
    path: PathBuf,
    record: Mutex<Record>,
    /// Held from a decision until it is durable. Has when each host last asked.
    writing: Mutex<BTreeMap<String, Instant>>,
}

impl Claims {
    pub(crate) fn open(path: PathBuf) -> anyhow::Result<Self> {
        let record = lifeboat_store::read(&path).context(
            "cannot read the record of recovered VMs; make sure that no lost host starts them, then move the file away",
        )?;
        Ok(Self { path, record: Mutex::new(record.unwrap_or_default()), writing: Mutex::default() })
    }

    /// `is_heard`: whether the source is reachable from here.
    pub(crate) fn store(&self, claim: Claim, is_heard: bool) -> io::Result<()> {
        self.change(|record, asked| {
            if let Some(known) = record.claims.iter_mut().find(|known| known.id == claim.id) {
                known.completed |= claim.completed;
                return Ok(());
            }
            let Claim { vm, source, target, .. } = &claim;
            let rival = record
                .claims
                .iter()
                .find(|it| it.vm == *vm && it.is_open_for(source) && it.target != *target);
            match rival {
                _ if claim.completed => {}
                Some(rival) => {
                    return Err(io::Error::other(format!(
                        "its recovery on {} has begun",
                        rival.target
                    )));
                }
                None if is_heard
                    || asked.get(source).is_some_and(|at| at.elapsed() < ASKED_LATELY) =>
                {
                    return Err(io::Error::other(format!("{source} is reachable")));
                }
                None => {}
            }
            record.claims.push(claim);
            Ok(())
        })
    }

    pub(crate) fn withdraw(&self, id: u64) -> io::Result<()> {
        self.change(|record, _| {
            record.claims.retain(|claim| claim.id != id || claim.completed);
            Ok(())
        })
    }

    pub(crate) fn open_for(&self, host: &str) -> Vec<Claim> {
        lock(&self.record).claims.iter().filter(|it| it.is_open_for(host)).cloned().collect()
    }

    /// The claims that fence a host, apart from those that it has `settled`.
    pub(crate) fn about(&self, host: &str, settled: &BTreeSet<u64>) -> io::Result<Vec<Claim>> {
        self.change(|record, asked| {
            asked.insert(host.to_owned(), Instant::now());
            for claim in record.claims.iter_mut().filter(|claim| settled.contains(&claim.id)) {
                claim.fences.remove(host);
            }
            record.claims.retain(|claim| !claim.fences.is_empty());
            Ok(record.claims.iter().filter(|it| it.fences.contains(host)).cloned().collect())
        })
    }

    pub(crate) fn is_settled(&self, id: u64) -> bool {
        lock(&self.record).settled.contains(&id)
    }

    pub(crate) fn settle(&self, ids: &[u64]) -> io::Result<()> {
        self.change(|record, _| {
            record.settled.extend(ids);
            record.settled.drain(..record.settled.len().saturating_sub(SETTLED_KEPT));
            Ok(())
        })
    }

    fn change<T>(
        &self,
        change: impl FnOnce(&mut Record, &mut BTreeMap<String, Instant>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut asked = lock(&self.writing);
        let before = lock(&self.record).clone();
        let mut record = before.clone();
        let result = change(&mut record, &mut asked)?;
        if record != before {
            lifeboat_store::write(&self.path, &record, lifeboat_store::PRIVATE)?;
            *lock(&self.record) = record;
        }
        Ok(result)
    }
}

impl Claim {
    /// Whether it takes a VM from this host, which does not know yet.
    fn is_open_for(&self, host: &str) -> bool {
        self.source == host && self.fences.contains(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(id: u64, target: &str) -> Claim {
        Claim {
            id,
            vm: VmId([7; 16]),
            name: "web".into(),
            source: "a1".into(),
            target: target.into(),
            fences: ["a1".into(), "a2".into()].into(),
            completed: false,
        }
    }

    #[test]
    fn stored_claims_of_the_previous_release_open_whole() {
        let [settled, open] = ["a1", "b1"].map(|host| {
            lifeboat_store::testing::check::<Record>(&format!("{host}/recoveries.json")).remove(0)
        });
        assert!(open.claims[0].completed);
        assert_eq!(settled.settled, [open.claims[0].id]);
    }

    #[test]
    fn one_vm_has_one_target_until_the_claim_is_withdrawn_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Claims::open(directory.path().join("claims")).unwrap();
        assert!(open().store(claim(1, "b1"), true).is_err(), "its source is reachable");
        open().store(claim(1, "b1"), false).unwrap();
        assert!(open().store(claim(2, "b2"), false).is_err());
        open().withdraw(1).unwrap();
        open().store(Claim { completed: true, ..claim(2, "b2") }, false).unwrap();
        open().withdraw(2).unwrap();
        assert!(open().store(claim(3, "b1"), false).is_err(), "a recovery cannot be withdrawn");
    }

    #[test]
    fn a_source_that_has_asked_is_not_lost() {
        let directory = tempfile::tempdir().unwrap();
        let claims = Claims::open(directory.path().join("claims")).unwrap();
        assert_eq!(claims.about("a1", &BTreeSet::new()).unwrap(), []);
        assert!(claims.store(claim(1, "b1"), false).is_err());
    }

    #[test]
    fn a_claim_stays_for_each_host_until_that_has_settled_it() {
        let directory = tempfile::tempdir().unwrap();
        let claims = Claims::open(directory.path().join("claims")).unwrap();
        claims.store(claim(1, "b1"), false).unwrap();
        let open = |host, settled: &[u64]| {
            claims.about(host, &settled.iter().copied().collect()).unwrap().len()
        };
        assert_eq!(
            [open("a1", &[]), open("b2", &[]), open("a1", &[1]), open("a2", &[])],
            [1, 0, 0, 1]
        );
    }
}
