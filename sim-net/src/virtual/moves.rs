//! A **model** of migrations on their way: pre-copy by rounds, carried as a fluid at the rate that
//! the source's carrier was granted, then the pause, and the handover at the end.
//!
//! A round that takes `t` seconds leaves `W (1 - exp(-D t / W))` bytes to send again, where the
//! guest rewrites its working set `W` at `D` bytes per second. The guest is paused once what is
//! left fits the allowed downtime. [`post_copy`](super::post_copy) takes over a migration that switches to post-copy.

use std::time::Duration;

use lifeboat_protocol::{
    Input, LinkId, MoveId, Node, VmId,
    input::{ArrivalEvent, DepartureEvent, LinkSample},
    message::HeldBack,
    output::Escalation,
    planted::Bug,
    units::BytesPerSec,
    vm::{Progress, RunState, Vm},
};

use super::{
    MILLISECOND, SECOND, World,
    bursts::Bursts,
    carrier::Meter,
    event::Event,
    host::Host,
    hypervisor::Guest,
    hypervisor::Place,
    link::Link,
    nanoseconds,
    post_copy::PostCopy,
    scenario::{End, Moment},
};

/// Time between two steps of the fluids.
pub(crate) const STEP: u64 = 10 * MILLISECOND;
/// Time between two samples.
pub(crate) const SAMPLE: u64 = 250 * MILLISECOND;
/// Silence after which a paused guest is run on at its source.
const PATIENCE_PAUSED: u64 = 1500 * MILLISECOND;
/// Silence after which the carriers give a move up while its guest runs.
const PATIENCE: u64 = 60 * SECOND;
/// Part of what was allowed below which a sender counts as held back by something else.
const HELD_BACK_BELOW: f64 = 0.97;
/// First and further steps of throttling a guest that outruns its migration (QEMU's auto-converge).
const THROTTLE: (f64, f64, f64) = (0.2, 0.1, 0.99);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Streams are being opened.
    Opening { until: u64 },
    /// Memory is copied while the guest runs.
    Copying,
    /// The guest is paused; the last bytes flow.
    Flushing,
    /// The guest runs at the destination and pulls the rest of its memory.
    Pulling,
    /// The last bytes are on their way.
    Landing { at: u64 },
    /// The destination is complete; its word is on its way back.
    Acknowledging { at: u64 },
}

#[derive(Debug, Clone)]
pub(crate) struct Move {
    pub(crate) id: MoveId,
    pub(crate) vm: Vm,
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// Index of the link.
    pub(crate) link: usize,
    pub(crate) stage: Stage,
    pub(crate) post_copy: PostCopy,
    /// The end whose QEMU process hangs. Nothing flows meanwhile.
    pub(crate) hung: Option<End>,
    bursts: Option<Bursts>,
    /// Bytes still to be sent in this round.
    pub(crate) remaining: f64,
    pub(crate) sent: f64,
    pub(crate) weight: u16,
    /// Streams that it has at least.
    streams: u32,
    round: u32,
    round_began: u64,
    round_sent: f64,
    throttle: f64,
    pause_ms: u64,
    stop_now: bool,
    silent_since: Option<u64>,
    /// Since when its carrier may send nothing although the guest is paused and bytes are left.
    barred_since: Option<u64>,
    /// Congestion window of each of its streams, bytes.
    pub(crate) ramp: f64,
    /// What it got in the last step, bytes per second.
    pub(crate) rate: f64,
    /// The source's content when the guest was paused.
    stamp: u64,
}

impl Move {
    pub(crate) fn flows(&self) -> bool {
        matches!(self.stage, Stage::Copying | Stage::Flushing | Stage::Pulling)
    }

    pub(crate) fn paused(&self) -> bool {
        matches!(self.stage, Stage::Flushing | Stage::Landing { .. } | Stage::Acknowledging { .. })
    }

    /// Whether the source ignores an abort: it hangs, or waits with a paused guest for a destination that hangs.
    fn ignores_abort(&self) -> bool {
        self.hung == Some(End::Source) || self.hung.is_some() && self.paused()
    }

    pub(crate) fn is_in_gap(&self, now: u64) -> bool {
        let is_first_pass = self.stage == Stage::Copying && self.round == 1;
        is_first_pass && self.bursts.is_some_and(|bursts| bursts.is_in_gap(now))
    }

    fn dirty_rate(&self) -> f64 {
        if self.vm.state == RunState::Running && self.stage == Stage::Copying {
            self.vm.dirty_rate as f64 * (1.0 - self.throttle)
        } else {
            0.0
        }
    }

    /// What the guest has rewritten since the round began, bytes.
    fn dirtied(&self, now: u64) -> f64 {
        let set = match self.vm.working_set {
            0 => self.vm.memory,
            set => set.min(self.vm.memory),
        };
        let seconds = (now - self.round_began) as f64 / SECOND as f64;
        let set = set as f64;
        set * (1.0 - (-self.dirty_rate() * seconds / set.max(1.0)).exp())
    }
}

/// What one move, or one replication round, asks of its link in a step.
pub(crate) struct Demand {
    pub(crate) index: usize,
    pub(crate) rate: f64,
    /// What its streams could reach.
    pub(crate) reach: f64,
}

impl World {
    pub(crate) fn begin(&mut self, from: usize, id: MoveId, mut vm: Vm, to: usize, pause_ms: u64) {
        let source = &self.hosts[from].hypervisor;
        // The daemon knows only what a replica lacks.
        vm.disk = vm.disk.max(source.guests.get(&vm.id).map_or(0, |guest| guest.vm.disk));
        // A guest that was paused when it came is one that somebody paused.
        let can_go = match source.place(vm.id) {
            Some(Place::ShutOff) => vm.is_only_disks(),
            place => matches!(place, Some(Place::Running | Place::Paused | Place::Arrived)),
        };
        let prepared = self.hosts[to].hypervisor.prepared.get(&vm.id) == Some(&id);
        let refuses = self.now < source.refuses_until
            || source.down
            || source.lacks_post_copy && vm.policy.post_copy;
        let link = self.link_of(from, to);
        let busy = self.moves.iter().any(|one| one.id.vm == vm.id);
        let Some(link) = link.filter(|_| can_go && prepared && !refuses && !busy) else {
            let why = Err("the migration could not start".to_string());
            return self.departure(from, id, DepartureEvent::Begun(why));
        };
        self.departure(from, id, DepartureEvent::Begun(Ok(())));
        let host = &self.hosts[from];
        let opened = |node: &Node| node.streams(host.local(self.now), self.links[link].id);
        let streams = host.daemon.as_ref().map_or(1, opened).into();
        self.links[link].begun += 1;
        self.note_start(from, vm.id);
        let setup = nanoseconds(self.timing.setup) + 3 * self.links[link].rtt;
        if let Some(tracked) = self.vms.get_mut(&vm.id) {
            // One that was safe leaves again: of its ways the last one counts, with all attempts.
            if tracked.safe.take().is_some() || tracked.began.is_none() {
                tracked.began = Some(self.now);
            }
        }
        self.keep_flowing();
        self.moves.push(Move {
            id,
            from,
            to,
            link,
            stage: Stage::Opening { until: self.now + setup },
            post_copy: PostCopy::Off,
            hung: None,
            bursts: self.bursty.contains(&id.vm).then(|| Bursts::new(self.links[link].capacity)),
            remaining: self.bytes_to(&vm, to),
            sent: 0.0,
            weight: 100,
            streams,
            round: 1,
            round_began: self.now + setup,
            round_sent: 0.0,
            throttle: 0.0,
            pause_ms,
            stop_now: false,
            silent_since: None,
            barred_since: None,
            ramp: self.links[link].first_window(),
            rate: 0.0,
            stamp: 0,
            vm,
        });
    }

    pub(crate) fn escalate(&mut self, id: MoveId, step: Escalation) {
        let Some(one) = self.moves.iter_mut().find(|one| one.id == id) else { return };
        match step {
            Escalation::Downtime(ms) => one.pause_ms = ms,
            Escalation::PostCopy if one.is_post_copy() => {}
            Escalation::PostCopy => {
                assert!(one.vm.policy.post_copy, "{} did not start with post-copy", one.vm.name);
                one.post_copy = PostCopy::Requested { life: self.hosts[one.from].life };
            }
            Escalation::StopAndCopy => one.stop_now = true,
        }
    }

    pub(crate) fn set_weight(&mut self, id: MoveId, weight: u16) {
        if let Some(one) = self.moves.iter_mut().find(|one| one.id == id) {
            one.weight = weight;
        }
    }

    /// Gives whatever moves a VM away from a host up, unless it is complete or runs at its destination.
    pub(crate) fn abort(&mut self, host: usize, vm: VmId) {
        let ours = |one: &Move| one.from == host && one.id.vm == vm && !one.ignores_abort();
        let complete = |one: &Move| matches!(one.stage, Stage::Acknowledging { .. });
        if let Some(index) =
            self.moves.iter().position(|one| ours(one) && !complete(one) && !one.is_post_copy())
        {
            self.give_up(index, "aborted");
        }
    }

    pub(crate) fn is_outgoing(&self, host: usize, vm: VmId) -> bool {
        self.moves.iter().any(|one| one.from == host && one.id.vm == vm)
    }

    /// Every move of a host that `breaks` selects ends.
    pub(crate) fn break_moves(&mut self, host: usize, breaks: fn(&Move) -> bool, why: &str) {
        let ends = |one: &Move| (one.from == host || one.to == host) && breaks(one);
        while let Some(index) = self.moves.iter().position(ends) {
            self.give_up(index, why);
        }
    }

    /// Ends a move at its source: the guest runs on there, unless it is in post-copy.
    pub(crate) fn give_up(&mut self, index: usize, why: &str) {
        if self.moves[index].is_post_copy() {
            return self.close_post_copy(index, why);
        }
        let one = self.moves.remove(index);
        self.bytes_wasted += one.sent;
        if self.run_on(one.from, one.id.vm) {
            self.departure(one.from, one.id, DepartureEvent::GuestResumed);
        }
        self.departure(one.from, one.id, DepartureEvent::JobEnded(Err(why.into())));
        self.drop_incoming(one.to, one.id);
        self.changed(one.from);
    }

    /// A guest paused for the switchover runs on at its source. Whether there was one.
    pub(crate) fn run_on(&mut self, host: usize, vm: VmId) -> bool {
        let switching = self.hosts[host].hypervisor.place(vm) == Some(Place::Switching);
        if switching {
            let paused_at = self.paused.remove(&vm);
            self.stood_still(vm, paused_at);
            self.turn(host, vm, Place::Running);
        }
        switching
    }

    fn drop_incoming(&mut self, host: usize, id: MoveId) {
        if self.hosts[host].hypervisor.place(id.vm) == Some(Place::Incoming) {
            self.remove(host, id.vm);
            self.inspect(host, id.vm);
        }
        let prepared = &mut self.hosts[host].hypervisor.prepared;
        if prepared.get(&id.vm) == Some(&id) {
            prepared.remove(&id.vm);
        }
    }

    pub(crate) fn departure(&mut self, host: usize, id: MoveId, event: DepartureEvent) {
        self.tell_soon(host, Input::Departure(id, event));
    }

    /// Schedules the next step of the fluids, unless it is on its way.
    pub(crate) fn keep_flowing(&mut self) {
        if !std::mem::replace(&mut self.flows, true) {
            self.events.push(self.now + STEP, Event::Flow);
        }
    }

    /// One step of the fluids and of everything that hangs on them.
    pub(crate) fn flow(&mut self) {
        self.copy_bytes();
        self.arrive();
        let mut index = 0;
        while index < self.moves.len() {
            let before = self.moves.len();
            self.advance(index);
            if self.moves.len() == before {
                index += 1;
            }
        }
        let lasts = |link: &Link| !link.on_its_way.is_empty();
        self.flows =
            !self.moves.is_empty() || self.replicas.are_running() || self.links.iter().any(lasts);
        if self.flows {
            self.events.push(self.now + STEP, Event::Flow);
        }
    }

    fn copy_bytes(&mut self) {
        for one in &mut self.moves {
            one.rate = 0.0;
        }
        let mut demands = Vec::new();
        for link in 0..self.links.len() {
            demands.append(&mut self.demands(link));
        }
        self.pass_interfaces(&mut demands);
        let mut rest = &mut demands[..];
        for link in 0..self.links.len() {
            let here = rest.partition_point(|demand| self.moves[demand.index].link <= link);
            let (ours, others) = rest.split_at_mut(here);
            let mut rounds = self.round_demands(link, ours);
            self.squeeze(link, ours, &mut rounds);
            self.carry(link, ours);
            self.carry_rounds(link, &rounds);
            rest = others;
        }
    }

    /// What each move of a link asks for: its part of its host's right, as far as its streams and
    /// both interfaces allow.
    fn demands(&mut self, link: usize) -> Vec<Demand> {
        if self.rival.is_some() {
            return self.rival_demands(link);
        }
        let flows = |one: &Move| one.link == link && one.flows();
        let flowing = self.moves.iter().enumerate().filter(|(_, one)| flows(one));
        let mut flowing: Vec<(usize, usize)> =
            flowing.map(|(index, one)| (one.from, index)).collect();
        flowing.sort_unstable();
        let mut demands = Vec::with_capacity(flowing.len());
        for from_one in flowing.chunk_by(|(one, _), (other, _)| one == other) {
            self.divide_right(link, from_one, &mut demands);
        }
        demands
    }

    /// Divides a host's right among its moves, by weight: what one cannot use goes to the others, as the
    /// carrier does it.
    fn divide_right(
        &mut self,
        link: usize,
        from_one: &[(usize, usize)],
        demands: &mut Vec<Demand>,
    ) {
        let line = &self.links[link];
        let seconds = STEP as f64 / SECOND as f64;
        let (host, _) = from_one[0];
        let local = self.hosts[host].local(self.now);
        let granted =
            self.hosts[host].carrier.right(line.id, local).map_or(0.0, |right| right.rate);
        let mut left = granted.min(self.hosts[host].nic);
        left -= self.share_of_rounds(link, host, left);
        let first = demands.len();
        let arrives = |(_, index): &&(usize, usize)| {
            let one = &self.moves[*index];
            self.path(host, one.to) && one.hung != Some(End::Destination)
        };
        demands.extend(from_one.iter().filter(arrives).map(|&(_, index)| {
            let one = &self.moves[index];
            let reach = f64::from(line.streams(one.streams, left)) * line.ramped(one.ramp);
            let ready =
                if one.hung.is_some() || one.is_in_gap(self.now) { 0.0 } else { one.remaining };
            Demand { index, rate: reach.min(ready / seconds), reach }
        }));
        let ours = &mut demands[first..];
        let weight = |one: &Demand| f64::from(self.moves[one.index].weight.max(1));
        ours.sort_by(|one, other| {
            (one.rate * weight(other)).total_cmp(&(other.rate * weight(one)))
        });
        let mut weights: f64 = ours.iter().map(weight).sum();
        let mut starved = 0.0;
        for one in ours {
            let part = left * weight(one) / weights;
            weights -= weight(one);
            starved += (part.min(one.reach) - one.rate).max(0.0) * seconds;
            one.rate = one.rate.min(part);
            left -= one.rate;
        }
        let meter = self.hosts[host].carrier.meters.entry(line.id).or_default();
        meter.wanted = true;
        meter.allowed += granted * seconds;
        // What one lacked and another one used is missed by nobody.
        meter.starved += starved.min(left * seconds);
    }

    /// What the interfaces at both ends let through, of all links together.
    fn pass_interfaces(&self, demands: &mut [Demand]) {
        let ends: [fn(&Move) -> usize; 2] = [|one| one.from, |one| one.to];
        for end in ends {
            let host_of = |demand: &Demand| end(&self.moves[demand.index]);
            // Few flow at a time: to look through them is quicker than a map.
            let through = |host: usize| {
                let same = demands.iter().filter(|demand| host_of(demand) == host);
                same.map(|demand| demand.rate).sum::<f64>()
            };
            let part = |host: usize| {
                let (nic, through) = (self.hosts[host].nic, through(host));
                // Rounding alone is no more than there is.
                if through > nic * (1.0 + 1e-9) { nic / through } else { 1.0 }
            };
            let parts: Vec<f64> = demands.iter().map(|demand| part(host_of(demand))).collect();
            for (demand, part) in demands.iter_mut().zip(parts) {
                demand.rate *= part;
            }
        }
    }

    /// What the link itself lets through.
    fn squeeze(&mut self, link: usize, migrations: &mut [Demand], rounds: &mut [Demand]) {
        let seconds = STEP as f64 / SECOND as f64;
        let one = &mut self.links[link];
        let demands = || migrations.iter().chain(&*rounds);
        let asked: f64 = demands().map(|demand| demand.rate).sum();
        let reach = one.reach(demands().map(|demand| demand.reach).sum());
        let control = one.queue.step(self.now, one.capacity);
        let left = (one.left_by_production(one.capacity) - control).max(0.0);
        let ours = asked.min(reach).min(left);
        one.production_held_up +=
            (ours + control + one.production - one.capacity).max(0.0) * seconds;
        if one.production > 0.0 && ours > 0.0 && ours + control >= one.capacity - one.production {
            one.queue.fill();
        } else {
            one.queue.offer(one.offered(asked, reach) + control + one.production, one.capacity);
        }
        let through = ours / asked.max(1.0);
        for demand in migrations.iter_mut().chain(rounds) {
            demand.rate *= through.min(1.0);
        }
    }

    fn carry(&mut self, link: usize, demands: &[Demand]) {
        let seconds = STEP as f64 / SECOND as f64;
        let id = self.links[link].id;
        for demand in demands {
            let one = &mut self.moves[demand.index];
            let bytes = (demand.rate * seconds).min(one.remaining);
            one.rate = demand.rate;
            one.remaining -= bytes;
            one.sent += bytes;
            one.round_sent += bytes;
            if let Some(bursts) = &mut one.bursts {
                bursts.note_sent(self.now, one.sent);
            }
            one.ramp = self.links[link].grown(one.ramp, seconds);
            let (from, to) = (one.from, one.to);
            self.links[link].carried += bytes;
            let sender = self.hosts[from].carrier.meters.entry(id).or_default();
            sender.sent += bytes;
            let line = &mut self.links[link];
            line.on_its_way.push_back((self.now + line.rtt / 2, to, bytes));
        }
    }

    /// What has travelled for half a round trip is counted by the carrier that it comes to.
    fn arrive(&mut self) {
        for link in &mut self.links {
            while let Some((_, to, bytes)) = link.on_its_way.pop_front_if(|one| one.0 <= self.now) {
                let meter = self.hosts[to].carrier.meters.entry(link.id).or_default();
                meter.arrived += bytes;
            }
        }
    }

    /// Whether its guest has stood still for too long while nothing might be sent: its daemon is dead, or has
    /// lost its tokens.
    fn is_barred(&mut self, index: usize) -> bool {
        let (now, one) = (self.now, &self.moves[index]);
        let host = &self.hosts[one.from];
        let right = host.carrier.right(self.links[one.link].id, host.local(now));
        let barred = one.stage == Stage::Flushing && right.is_none();
        let one = &mut self.moves[index];
        one.barred_since = barred.then(|| one.barred_since.unwrap_or(now));
        one.barred_since.is_some_and(|since| now - since >= PATIENCE_PAUSED)
    }

    fn advance(&mut self, index: usize) {
        let one = &self.moves[index];
        let (now, from, to, id, stage) = (self.now, one.from, one.to, one.id, one.stage);
        if one.is_post_copy() {
            return self.advance_post_copy(index);
        }
        if !self.hosts[from].powered {
            self.moves.remove(index);
            return self.drop_incoming(to, id);
        }
        if self.path(from, to) {
            self.moves[index].silent_since = None;
        } else {
            let first = self.links[one.link].first_window();
            let one = &mut self.moves[index];
            one.ramp = first;
            let since = *one.silent_since.get_or_insert(now);
            let patience = if one.paused() { PATIENCE_PAUSED } else { PATIENCE };
            if now - since >= patience {
                self.give_up(index, "the destination is silent");
            }
            return;
        }
        if self.is_barred(index) {
            return self.give_up(index, "nothing might be sent while the guest was paused");
        }
        let arrived = self.hosts[to].hypervisor.place(id.vm);
        let opening = matches!(stage, Stage::Opening { .. });
        let copying = !opening && !matches!(stage, Stage::Acknowledging { .. });
        if copying && arrived != Some(Place::Incoming) {
            return self.give_up(index, "the destination's end is gone");
        }
        if self.moves[index].hung.is_some() {
            return;
        }
        let rtt = self.links[self.moves[index].link].rtt;
        match stage {
            Stage::Opening { until } if now >= until => self.open(index, arrived),
            Stage::Copying if self.post_copy_is_due(index) => {
                let one = &self.moves[index];
                let left = (one.remaining + one.dirtied(now)).min(one.vm.memory as f64);
                self.enter_post_copy(index, left);
            }
            Stage::Copying => self.end_of_round(index),
            Stage::Flushing if self.moves[index].remaining < 1.0 => {
                let at = now + rtt + nanoseconds(self.timing.switchover);
                self.moves[index].stage = Stage::Landing { at };
            }
            Stage::Landing { at } if now >= at => self.land(index, rtt),
            Stage::Acknowledging { at } if now >= at => self.acknowledge(index),
            _ => {}
        }
    }

    fn open(&mut self, index: usize, arrived: Option<Place>) {
        let one = &self.moves[index];
        let (to, id) = (one.to, one.id);
        let destination = &self.hosts[to].hypervisor;
        let prepared = destination.prepared.get(&id.vm) == Some(&id) && !destination.down;
        if !prepared || arrived.is_some() {
            return self.give_up(index, "the destination is not prepared");
        }
        let vm = one.vm.clone();
        self.put(to, Guest::new(vm, Place::Incoming, 0));
        self.inspect(to, id.vm);
        let one = &mut self.moves[index];
        one.stage = Stage::Copying;
        one.round_began = self.now;
    }

    /// Ends the round if it is at its end, or if so little is left that a look at what was
    /// rewritten meanwhile may let the guest be paused.
    fn end_of_round(&mut self, index: usize) {
        let now = self.now;
        let one = &self.moves[index];
        let rate = one.rate.max(1.0);
        let fits = rate * one.pause_ms as f64 / 1000.0;
        let over = one.remaining < 1.0;
        if !(over || one.stop_now || one.sent > 0.0 && one.remaining <= fits) {
            return;
        }
        let most = if one.vm.is_only_disks() { one.vm.disk } else { one.vm.memory };
        let left = (one.remaining + one.dirtied(now)).min(most as f64);
        if one.rate > 0.0 && left <= fits || one.stop_now {
            return self.pause(index, left);
        }
        let one = &mut self.moves[index];
        if over {
            let outrun = left > one.round_sent / 2.0 && one.vm.policy.auto_converge;
            let (first, step, most) = THROTTLE;
            if outrun && one.round > 1 {
                one.throttle =
                    if one.throttle == 0.0 { first } else { (one.throttle + step).min(most) };
            }
            one.round += 1;
            one.round_began = now;
            one.round_sent = 0.0;
            one.remaining = left;
        }
    }

    fn pause(&mut self, index: usize, left: f64) {
        let one = &mut self.moves[index];
        one.remaining = left;
        one.stage = Stage::Flushing;
        let (from, id) = (one.from, one.id);
        let guest = &self.hosts[from].hypervisor.guests[&id.vm];
        let one = &mut self.moves[index];
        let forgets = self.config.planted(Bug::LastPassDropped) && one.vm.dirty_rate > 0;
        one.stamp = if forgets { 0 } else { guest.stamp };
        if guest.place == Place::Running {
            self.paused.insert(id.vm, self.now);
            self.turn(from, id.vm, Place::Switching);
            self.departure(from, id, DepartureEvent::GuestPaused);
        }
    }

    fn land(&mut self, index: usize, rtt: u64) {
        let one = &mut self.moves[index];
        one.stage = Stage::Acknowledging { at: self.now + rtt / 2 };
        let (to, id, stamp) = (one.to, one.id, one.stamp);
        // Its policy is its own, whatever this attempt was allowed.
        let guest = self.hosts[one.from].hypervisor.guests.get(&id.vm);
        let vm = guest.map_or_else(|| one.vm.clone(), |guest| guest.vm.clone());
        let place = if one.vm.is_only_disks() { Place::ShutOff } else { Place::Arrived };
        let complete = Guest::new(vm, place, stamp);
        self.put(to, complete);
        self.tell_soon(to, Input::Arrival(id, ArrivalEvent::Complete));
        self.reached(Moment::Handover, self.moves[index].from, to);
    }

    pub(crate) fn acknowledge(&mut self, index: usize) {
        let one = self.moves.remove(index);
        self.bytes_moved += one.sent;
        self.turn(one.from, one.id.vm, Place::MovedAway);
        self.hosts[one.to].hypervisor.prepared.remove(&one.id.vm);
        let gone = if self.timing.reports_exits && !one.is_post_copy() {
            DepartureEvent::ProcessExited
        } else {
            DepartureEvent::SourceGone
        };
        self.departure(one.from, one.id, gone);
        self.departure(one.from, one.id, DepartureEvent::JobEnded(Ok(())));
    }

    /// Samples and progress for the daemons.
    pub(crate) fn sample(&mut self) {
        let seconds = SAMPLE as f64 / SECOND as f64;
        for host in 0..self.hosts.len() {
            let links: Vec<LinkId> = self.hosts[host].carrier.meters.keys().copied().collect();
            for link in links {
                let rtt = self.links.iter().find(|one| one.id == link).map(|one| one.rtt);
                let rtt = rtt.map(Duration::from_nanos);
                let sample = measured(&mut self.hosts[host], link, rtt, seconds);
                if let Some(sample) = sample {
                    self.tell_soon(host, Input::Link(sample));
                }
            }
        }
        for index in 0..self.moves.len() {
            let one = &self.moves[index];
            let is_silent = self.hosts[one.from].hypervisor.down || one.hung == Some(End::Source);
            if one.sent == 0.0 || is_silent {
                continue;
            }
            let left = one.remaining + one.dirtied(self.now);
            let progress = Progress {
                remaining: left as u64,
                sent: one.sent as u64,
                wire: one.sent as u64,
                dirty_rate: one.dirty_rate() as u64,
                pass: one.round,
                rewritten_counted: true,
            };
            let (from, id) = (one.from, one.id);
            let event = if self.timing.reports_exits && one.paused() {
                DepartureEvent::Sent(progress.wire)
            } else {
                DepartureEvent::Progress(progress)
            };
            self.departure(from, id, event);
        }
    }
}

/// What a carrier tells of a link since its last sample; nothing while nothing has changed.
fn measured(
    host: &mut Host,
    link: LinkId,
    round_trip: Option<Duration>,
    seconds: f64,
) -> Option<LinkSample> {
    let meter: Meter = host.carrier.meters.insert(link, Meter::default())?;
    let silent = !meter.wanted && meter.arrived == 0.0;
    if silent && !host.carrier.told.get(&link).copied().unwrap_or(false) {
        return None;
    }
    host.carrier.told.insert(link, !silent);
    let held_back = if !meter.wanted {
        HeldBack::Idle
    } else if meter.sent >= meter.allowed * HELD_BACK_BELOW {
        HeldBack::Tokens
    } else if meter.starved >= (meter.allowed - meter.sent) / 2.0 {
        HeldBack::Source
    } else {
        HeldBack::Link
    };
    Some(LinkSample {
        link,
        sent: BytesPerSec((meter.sent / seconds) as u64),
        arrived: BytesPerSec((meter.arrived / seconds) as u64),
        held_back,
        round_trip,
    })
}
