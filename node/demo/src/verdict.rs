//! Whether every VM arrived once, intact. Believes no daemon: asks every hypervisor.

use lifeboat_embedded::hypervisor::{
    Uuid,
    protocol::{Description, Inspection, Request, State},
};

use super::cluster::Cluster;
use crate::api::demo::{Fate, Verdict};

/// One VM before the evacuation.
#[derive(Debug, Clone)]
pub(super) struct Before {
    /// Its UUID.
    pub(super) id: Uuid,
    /// Its name.
    pub(super) name: String,
    /// What its guest could tell.
    pub(super) inspection: Inspection,
}

/// Something of a VM, seen at a host afterwards.
#[derive(Debug, Clone)]
pub(super) struct Sighting {
    /// The host.
    pub(super) host: String,
    /// Its site.
    pub(super) site: String,
    /// What is there.
    pub(super) state: State,
    /// What its guest tells, if there is one.
    pub(super) inspection: Option<Inspection>,
}

fn verdict_of(seen: &[(Before, Vec<Sighting>)], pages_verified: u64) -> Verdict {
    let fates = seen
        .iter()
        .map(|(before, sightings)| (before.name.clone(), fate(&before.inspection, sightings)));
    Verdict::new(fates.collect(), pages_verified)
}

fn not_running(sighting: &Sighting) -> Fate {
    let state = serde_json::json!(sighting.state).as_str().unwrap_or_default().to_owned();
    Fate::NotRunning { host: sighting.host.clone(), state }
}

/// Whether a guest with memory is there that could run on.
pub(super) fn is_live(state: State) -> bool {
    matches!(state, State::Running | State::Paused | State::Switching)
}

fn fate(before: &Inspection, sightings: &[Sighting]) -> Fate {
    let live: Vec<&Sighting> = sightings.iter().filter(|one| is_live(one.state)).collect();
    let there = match live.as_slice() {
        [one] => *one,
        [] => return sightings.first().map_or(Fate::Missing, not_running),
        several => {
            return Fate::Twice { hosts: several.iter().map(|one| one.host.clone()).collect() };
        }
    };
    let host = there.host.clone();
    let Some(after) = &there.inspection else { return Fate::Unverified { host } };
    match after.wrong_pages {
        _ if there.site != "b" => Fate::Behind { host },
        _ if there.state != State::Running => not_running(there),
        _ if after.boot_id != before.boot_id => Fate::Rebooted { host },
        _ if after.ticks <= before.ticks => Fate::StoodStill { host },
        None => Fate::Unverified { host },
        Some(0) => Fate::Intact { host },
        Some(wrong_pages) => Fate::Damaged { host, wrong_pages },
    }
}

/// Notes what every VM is, before anything happens to it.
///
/// # Errors
/// If a hypervisor does not answer.
pub(super) async fn before(cluster: &Cluster) -> anyhow::Result<Vec<Before>> {
    let mut all = Vec::new();
    for host in cluster.hosts() {
        let listed: Vec<Description> = cluster.ask_hypervisor(&host.name, &Request::List).await?;
        for one in listed {
            let id = one.definition.uuid;
            let request = Request::Inspect { vm: id.clone(), digest: false, verify: false };
            let inspection = cluster.ask_hypervisor(&host.name, &request).await?;
            all.push(Before { id, name: one.definition.name, inspection });
        }
    }
    Ok(all)
}

/// Looks for every VM at every host, and at every page of its memory.
///
/// # Errors
/// If a hypervisor does not answer: what it has is not known then.
pub(super) async fn judge(cluster: &Cluster, vms: Vec<Before>) -> anyhow::Result<Verdict> {
    search(cluster, vms).await.map(|(seen, pages)| verdict_of(&seen, pages))
}

/// The same, VM by VM.
pub(super) async fn fates(cluster: &Cluster, vms: Vec<Before>) -> anyhow::Result<Vec<Fate>> {
    Ok(search(cluster, vms)
        .await?
        .0
        .iter()
        .map(|(before, seen)| fate(&before.inspection, seen))
        .collect())
}

/// Also returns the number of pages verified.
async fn search(
    cluster: &Cluster,
    vms: Vec<Before>,
) -> anyhow::Result<(Vec<(Before, Vec<Sighting>)>, u64)> {
    let mut seen: Vec<(Before, Vec<Sighting>)> =
        vms.into_iter().map(|before| (before, Vec::new())).collect();
    let mut pages = 0;
    for host in cluster.hosts() {
        let listed: Vec<Description> = cluster.ask_hypervisor(&host.name, &Request::List).await?;
        for one in listed {
            let id = one.definition.uuid;
            let Some((_, sightings)) = seen.iter_mut().find(|(before, _)| before.id == id) else {
                continue;
            };
            let request = Request::Inspect { vm: id, digest: false, verify: true };
            let inspection = if is_live(one.state) {
                pages += one.definition.memory / 4096;
                cluster.ask_hypervisor(&host.name, &request).await.ok()
            } else {
                None
            };
            sightings.push(Sighting {
                host: host.name.clone(),
                site: host.site.clone(),
                state: one.state,
                inspection,
            });
        }
    }
    Ok((seen, pages))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inspection(ticks: u64) -> Inspection {
        Inspection {
            boot_id: "first".to_owned(),
            ticks,
            writes: ticks,
            last_downtime_ms: None,
            digest: None,
            wrong_pages: Some(0),
        }
    }

    fn sighting(host: &str, state: State) -> Sighting {
        Sighting {
            host: host.to_owned(),
            site: host[..1].to_owned(),
            state,
            inspection: Some(inspection(20)),
        }
    }

    /// The verdict over one good VM and one that was seen like this.
    fn verdict(sightings: Vec<Sighting>) -> (Fate, bool) {
        let before = |name: &str| Before {
            id: "00000000000000000000000000000001".parse().unwrap(),
            name: name.to_owned(),
            inspection: inspection(10),
        };
        let good = (before("good"), vec![sighting("b1", State::Running)]);
        let verdict = verdict_of(&[good, (before("planted"), sightings)], 2);
        assert_eq!(verdict.failures().count(), usize::from(!verdict.all_intact));
        (verdict.vms[1].1.clone(), verdict.all_intact)
    }

    fn changed(change: impl Fn(&mut Inspection)) -> Vec<Sighting> {
        let mut there = sighting("b1", State::Running);
        there.inspection.iter_mut().for_each(change);
        vec![there]
    }

    #[test]
    fn a_vm_that_arrived_is_intact() {
        let host = "b2".to_owned();
        let good = vec![sighting("b2", State::Running)];
        assert_eq!(verdict(good), (Fate::Intact { host: host.clone() }, true));
        let with_remains = vec![sighting("a1", State::MovedAway), sighting("b2", State::Running)];
        assert_eq!(verdict(with_remains), (Fate::Intact { host }, true));
    }

    #[test]
    fn whatever_is_wrong_is_found() {
        let host = || "b1".to_owned();
        let check = |sightings, expect: Fate| {
            assert_eq!(verdict(sightings), (expect, false));
        };
        check(Vec::new(), Fate::Missing);
        check(
            vec![sighting("a1", State::Running), sighting("b1", State::Running)],
            Fate::Twice { hosts: vec!["a1".to_owned(), "b1".to_owned()] },
        );
        check(
            vec![sighting("b1", State::Paused), sighting("b2", State::Running)],
            Fate::Twice { hosts: vec!["b1".to_owned(), "b2".to_owned()] },
        );
        check(vec![sighting("a1", State::Running)], Fate::Behind { host: "a1".to_owned() });
        check(
            vec![sighting("b1", State::Paused)],
            Fate::NotRunning { host: host(), state: "paused".to_owned() },
        );
        check(
            vec![sighting("a1", State::MovedAway)],
            Fate::NotRunning { host: "a1".to_owned(), state: "moved_away".to_owned() },
        );
        check(changed(|it| it.boot_id = "second".to_owned()), Fate::Rebooted { host: host() });
        check(changed(|it| it.ticks = 10), Fate::StoodStill { host: host() });
        check(
            changed(|it| it.wrong_pages = Some(3)),
            Fate::Damaged { host: host(), wrong_pages: 3 },
        );
        check(changed(|it| it.wrong_pages = None), Fate::Unverified { host: host() });
        let mut silent = sighting("b1", State::Running);
        silent.inspection = None;
        check(vec![silent], Fate::Unverified { host: host() });
    }

    #[test]
    fn nothing_is_not_everything() {
        assert!(!verdict_of(&[], 0).all_intact);
    }
}
