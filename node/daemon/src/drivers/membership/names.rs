//! Resolves the DNS names of hosts in the background.
//!
//! A lookup cannot be cancelled, so each runs on a detached thread, and a name has at most one at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use crate::config::address::Resolved;

const REFRESH_EVERY: Duration = Duration::from_secs(60);
const RETRY_EVERY: Duration = Duration::from_secs(5);
/// A lookup that takes longer is reported as failed. Its answer is still used.
const PATIENCE: Duration = Duration::from_secs(5);
const MAX_THREADS: usize = 64;
const NO_ANSWER: &str = "the resolver does not answer";

type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;
type Answer = (String, Result<Vec<SocketAddr>, String>);

pub(crate) struct Names {
    resolver: Resolver,
    resolved: Resolved,
    due: BTreeMap<String, Instant>,
    /// When each running lookup started.
    running: BTreeMap<String, Instant>,
    failures: BTreeMap<String, String>,
    answers: (mpsc::Sender<Answer>, mpsc::Receiver<Answer>),
}

impl Names {
    /// Starts from the addresses that were stored.
    pub(crate) fn new(resolved: Resolved) -> Self {
        Self {
            resolver: system,
            resolved,
            due: BTreeMap::new(),
            running: BTreeMap::new(),
            failures: BTreeMap::new(),
            answers: mpsc::channel(),
        }
    }

    pub(crate) fn resolved(&self) -> &Resolved {
        &self.resolved
    }

    /// Why the last lookup failed, by name.
    pub(crate) fn failures(&self) -> &BTreeMap<String, String> {
        &self.failures
    }

    /// Sets the names to resolve. New ones are due at once.
    pub(crate) fn watch(&mut self, names: &BTreeSet<&str>, now: Instant) {
        let due = |name: &str| self.due.get(name).copied().unwrap_or(now);
        self.due = names.iter().map(|name| ((*name).to_owned(), due(name))).collect();
        self.failures.retain(|name, _| names.contains(name.as_str()));
    }

    /// Takes in answers and starts the lookups that are due. Returns whether an address has changed.
    pub(crate) fn poll(&mut self, now: Instant) -> bool {
        let mut changed = false;
        for (name, answer) in self.answers.1.try_iter() {
            self.running.remove(&name);
            let Some(due) = self.due.get_mut(&name) else { continue };
            *due = now + if answer.is_ok() { REFRESH_EVERY } else { RETRY_EVERY };
            match answer {
                Ok(found) => {
                    self.failures.remove(&name);
                    changed |= self.resolved.insert(name, found.clone()) != Some(found);
                }
                Err(why) => drop(self.failures.insert(name, why)),
            }
        }
        for (name, _) in self.due.iter().filter(|(_, due)| **due <= now) {
            if self.running.len() < MAX_THREADS && !self.running.contains_key(name) {
                self.running.insert(name.clone(), now);
                start(self.resolver, name, self.answers.0.clone());
            }
            if self.running.get(name).is_some_and(|since| now - *since >= PATIENCE) {
                self.failures.entry(name.clone()).or_insert_with(|| NO_ANSWER.to_owned());
            }
        }
        changed
    }

    /// Whether an answer is expected soon.
    pub(crate) fn is_waiting(&self, now: Instant) -> bool {
        self.running.values().any(|since| now - *since < PATIENCE)
    }
}

/// Resolves one name, and waits for at most [`PATIENCE`].
pub fn lookup(name: &str) -> Result<Vec<SocketAddr>, String> {
    let (sender, answer) = mpsc::channel();
    start(system, name, sender);
    answer.recv_timeout(PATIENCE).map_or_else(|_| Err(NO_ANSWER.to_owned()), |(_, found)| found)
}

fn start(resolver: Resolver, name: &str, answers: mpsc::Sender<Answer>) {
    let (own_name, own_answers) = (name.to_owned(), answers.clone());
    // Sending fails only if nobody waits any more.
    let spawned = thread::Builder::new().name("resolver".to_owned()).spawn(move || {
        let found = resolver(&own_name).map_err(|error| error.to_string()).and_then(usable);
        let _ = own_answers.send((own_name, found));
    });
    if let Err(error) = spawned {
        let _ = answers.send((name.to_owned(), Err(error.to_string())));
    }
}

fn system(name: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(name.to_socket_addrs()?.collect())
}

/// Sorted, so that round-robin DNS is no change.
fn usable(mut found: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, String> {
    found.retain(|address| !address.ip().is_unspecified() && !address.ip().is_multicast());
    found.sort_unstable();
    found.dedup();
    if found.is_empty() { Err("it has no host address".to_owned()) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> Vec<SocketAddr> {
        vec![([192, 0, 2, last], 1).into()]
    }

    #[test]
    fn a_failing_or_hanging_lookup_keeps_its_addresses_and_delays_no_other() {
        let all = ["fails:1", "hangs:1", "works:1"];
        let mut names = Names::new(all.map(|name| (name.to_owned(), address(1))).into());
        names.resolver = |name| match name {
            "works:1" => Ok(address(2)),
            "fails:1" => Err(io::Error::other("no such name")),
            _ => loop {
                thread::park();
            },
        };
        let start = Instant::now();
        names.watch(&all.into(), start);
        let mut changed = names.poll(start);
        while names.running.len() > 1 {
            assert!(start.elapsed() < Duration::from_secs(30));
            thread::yield_now();
            changed |= names.poll(start);
        }
        assert!(changed && names.failures().keys().eq(["fails:1"]));
        assert!(!names.poll(start + PATIENCE));
        assert_eq!(names.failures()["hangs:1"], NO_ANSWER);
        assert_eq!(names.running["hangs:1"], start);
        assert!(names.resolved().values().eq(&[address(1), address(1), address(2)]));
    }
}
