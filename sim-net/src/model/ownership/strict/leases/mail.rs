//! The arbiters, and the requests and answers between them, the guards and the daemons.
//!
//! A request reaches only the process that it was sent to, and an answer only the process that has asked.

use std::collections::BTreeMap;

use lifeboat_protocol::{
    Instant, NodeId,
    leases::{Answer, Arbiter, Finding, Grant, Inquiry, List, Record},
};

use super::{
    super::super::{
        host::Name,
        world::{TICK, World},
    },
    Clock, Fault, Flaw,
    faults::End,
};

/// An arbiter's machine.
#[derive(Debug, Clone, Hash)]
pub(super) struct Referee {
    pub(super) id: NodeId,
    clock: Clock,
    /// `None` once it is gone for good.
    pub(super) arbiter: Option<Arbiter>,
    files: BTreeMap<NodeId, Record>,
}

impl Referee {
    /// Stores the records that an answer needs.
    fn store(&mut self, is_needed: impl Fn(NodeId) -> bool) {
        let Some(arbiter) = &mut self.arbiter else { return };
        for host in arbiter.unstored().clone().into_iter().filter(|it| is_needed(*it)) {
            self.files.insert(host, arbiter.record(host));
            arbiter.set_stored(host);
        }
    }
}

#[derive(Debug, Clone, Hash)]
struct Request {
    process: u64,
    list: List,
    has_list: bool,
    asked_at: Instant,
}

#[derive(Debug, Clone, Hash)]
enum Content {
    Request(Request),
    Answer(Request, Answer),
    Inquiry(Inquiry),
    Finding(Finding),
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Letter {
    due: Instant,
    /// The host that asks.
    pub(super) host: Name,
    grantor: NodeId,
    content: Content,
}

impl Letter {
    fn is_question(&self) -> bool {
        matches!(self.content, Content::Request(_) | Content::Inquiry(_))
    }
}

fn end_of(grantor: NodeId) -> End {
    Name::ALL.into_iter().find(|it| it.id() == grantor)
}

impl World {
    pub(super) fn add_arbiter(&mut self) -> NodeId {
        let (now, leases) = (self.now, self.leases_mut());
        let (id, clock) =
            (NodeId::of(&format!("arbiter{}", leases.referees.len())), leases.new_clock(now));
        let arbiter = Some(Arbiter::new(clock.at(now), id, [].into(), leases.below(u64::MAX)));
        leases.referees.push(Referee { id, clock, arbiter, files: BTreeMap::new() });
        id
    }

    pub(super) fn restart_arbiters(&mut self, loses_state: bool) {
        let (now, leases) = (self.now, self.leases_mut());
        let (clock, random) = (leases.new_clock(now), leases.below(u64::MAX));
        for referee in leases.referees.iter_mut().filter(|it| it.arbiter.is_some()) {
            referee.files.retain(|_, _| !loses_state);
            referee.clock = clock;
            referee.arbiter =
                Some(Arbiter::new(clock.at(now), referee.id, referee.files.clone(), random));
        }
        leases.mail.retain(|it| !it.is_question() || end_of(it.grantor).is_some());
        self.note_arbiter_restart();
    }

    /// The host's daemon has ended.
    pub(in super::super) fn end_lease_calls(&mut self, host: Name) {
        if self.has_leases() {
            self.at_mut(host).deferred.clear();
            self.leases_mut().mail.retain(|it| match it.content {
                Content::Request(_) => it.grantor != host.id(),
                Content::Finding(_) => it.host != host,
                _ => true,
            });
        }
    }

    /// Whether a host and an arbiter that runs reach each other.
    pub(super) fn reaches_arbiter(&self, host: Name, id: NodeId) -> bool {
        self.leases().referees.iter().any(|it| it.id == id && it.arbiter.is_some())
            && !self.has_fault(Fault::ArbiterDown)
            && !self.is_cut(Some(host), None)
            && !self.is_cut(None, Some(host))
    }

    fn mail(&mut self, host: Name, grantor: NodeId, content: Content) {
        let mut letter = Letter { due: self.now, host, grantor, content };
        let (asker, other) = (Some(host), end_of(grantor));
        let (from, to) = if letter.is_question() { (asker, other) } else { (other, asker) };
        let is_absent = to.map_or(self.has_fault(Fault::ArbiterDown), |it| {
            letter.is_question() && self[it].daemon.is_none()
        });
        if is_absent || self.is_cut(from, to) {
            return;
        }
        let (is_late, now, leases) = (self.has_fault(Fault::LateMail), self.now, self.leases_mut());
        let copies = if is_late { [0, 1, 1, 2][leases.below(4) as usize] } else { 1 };
        for _ in 0..copies {
            if is_late {
                let longest = [1, 4, 16, 60][leases.below(4) as usize];
                letter.due = now + TICK * leases.below(longest) as u32;
            }
            leases.mail.push(letter.clone());
        }
    }

    pub(super) fn request_leases(&mut self, host: Name) {
        let (asked_at, guard) = (self.clock(host), &mut self.at_mut(host).guard);
        let (Some(holder), process) = (&mut guard.holder, guard.process) else { return };
        let due = holder.take_due(asked_at).into_iter().map(|it| (it, holder.list_for(it)));
        for (grantor, list) in Vec::from_iter(due) {
            let request = Request { process, list, has_list: false, asked_at };
            self.mail(host, grantor, Content::Request(request));
        }
    }

    pub(super) fn inquire(&mut self, host: Name) {
        let now = self.clock(host);
        if let Some((arbiter, inquiry)) = self.call(host, |node| node.take_inquiry(now)).flatten() {
            self.mail(host, arbiter, Content::Inquiry(inquiry));
        }
    }

    pub(super) fn deliver_mail(&mut self) {
        while let Some(next) = self.leases().mail.iter().position(|it| it.due <= self.now) {
            let Letter { host, grantor, content, .. } = self.leases_mut().mail.remove(next);
            if let Some(reply) = self.deliver(host, grantor, content) {
                self.mail(host, grantor, reply);
            }
        }
    }

    fn deliver(&mut self, host: Name, grantor: NodeId, content: Content) -> Option<Content> {
        match content {
            Content::Request(request) => {
                let answer = self.renew(host, grantor, &request)?;
                Some(Content::Answer(request, answer))
            }
            Content::Answer(request, _) if request.process != self.at(host).guard.process => None,
            Content::Answer(request, Answer::NeedsList) => self
                .guard_answers(host)
                .then_some(Content::Request(Request { has_list: true, ..request })),
            Content::Answer(request, Answer::Granted(grant)) => {
                let asked = (request.list.version, request.asked_at);
                let grant =
                    if self.has_flaw(Flaw::LosesReleases) { Grant::default() } else { grant };
                self.ask_guard(host, |it, now| it.granted(now, grantor, asked, grant));
                None
            }
            Content::Answer(_, Answer::Refused) => None,
            Content::Inquiry(mut inquiry) => {
                inquiry.messages.retain(|_, _| !self.has_flaw(Flaw::LosesMessages));
                let stores_all = !self.has_flaw(Flaw::ForgetsHolds);
                let (referee, now) = self.referee(grantor)?;
                let finding = referee.arbiter.as_mut()?.inquire(now, host.id(), &inquiry);
                referee.store(|it| stores_all || it == host.id());
                finding.map(Content::Finding)
            }
            Content::Finding(finding) => {
                let now = self.clock(host);
                self.call(host, |node| node.arbiter_answered(now, grantor, finding));
                None
            }
        }
    }

    fn referee(&mut self, id: NodeId) -> Option<(&mut Referee, Instant)> {
        let (now, is_up) = (self.now, !self.has_fault(Fault::ArbiterDown));
        let referee = self.leases_mut().referees.iter_mut().find(|it| it.id == id && is_up)?;
        let now = referee.clock.at(now);
        Some((referee, now))
    }

    fn renew(&mut self, host: Name, grantor: NodeId, request: &Request) -> Option<Answer> {
        let (version, list) =
            (request.list.version, request.has_list.then(|| request.list.clone()));
        let Some(taker) = end_of(grantor) else {
            let (referee, now) = self.referee(grantor)?;
            let answer = referee.arbiter.as_mut()?.renew(now, host.id(), version, list);
            referee.store(|it| it == host.id() && matches!(answer, Answer::Granted(_)));
            return Some(answer);
        };
        let now = self.clock(taker);
        let (answer, grants) = self.call(taker, |node| {
            (node.renew_lease(now, host.id(), version, list), node.grants().clone())
        })?;
        self.at_mut(taker).grants = grants;
        Some(answer)
    }
}
