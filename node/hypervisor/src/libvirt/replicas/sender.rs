//! The source's side of a [round's exchange](super::round).

use std::time::{Duration, Instant};

use lifeboat_replica::{
    blocks,
    round::{self, Kind, Outcome, Start, Task},
    target::{Holding, Leg},
};
use virt::domain::Domain;

use super::{
    capture::{self, Capture, Hold, Subject},
    captured::Captured,
    definitions,
    round::Part,
};
use crate::{
    files::{channel::FileChannel, copy::Step},
    libvirt::{
        activity::outgoing::Transfer,
        api::failure::Failure,
        hold,
        host::{Host, guests},
        needs::{Item, Manifest, is_state, policy},
        records::{
            protection::{self, Baseline, Changes, Protection},
            replica::{Commit, Described},
        },
        support::{milliseconds, now_ms},
    },
    preflight::{Assessment, Disposition},
    replicas::Round,
};

pub(crate) struct Sender<'a> {
    pub(crate) host: &'a Host,
    pub(crate) domain: &'a Domain,
    pub(crate) manifest: &'a Manifest,
    pub(crate) channel: &'a FileChannel,
    pub(crate) transfer: &'a Transfer,
}

impl Sender<'_> {
    /// Also gives the new recovery point, if there is one.
    pub(super) fn send(
        &self,
        assessment: &Assessment,
        hold: Hold<'_>,
        task: &Task,
    ) -> Result<(Outcome, Option<Commit>), Failure> {
        let Self { host, domain, manifest, channel, .. } = *self;
        let (holding, protections) = (channel.receive::<Holding>()?, &host.records.protections);
        if task.restarts_verification {
            protections.change(manifest.vm, |record| record.verification.restart())?;
        }
        let (record, mut task) = (protections.get(manifest.vm).unwrap_or_default(), task.clone());
        task.may_pause &= holding.positions.is_some();
        // Without positions, a verification can neither pause nor be confirmed.
        if holding.positions.is_none() && !record.verification.is_requested() {
            task.verify_bytes = 0;
        }
        let earlier = task.earlier;

        let decided = || manifest.items.iter().zip(&assessment.files).enumerate();
        let (indices, disks): (Vec<usize>, Vec<&Item>) = decided()
            .filter(|(_, (_, file))| file.replica)
            .map(|(index, (item, _))| (index, item))
            .unzip();
        let (state_indices, state): (Vec<usize>, Vec<&Item>) = decided()
            .filter(|(_, (item, file))| is_state(item) && file.disposition != Disposition::Shared)
            .map(|(index, (item, _))| (index, item))
            .unzip();
        let starts = Vec::from_iter(indices.iter().map(|it| self.start(&record, &holding, *it)));
        let positions = holding.positions.iter().flatten();
        let offered = |index: &usize| holding.state.get(index).map(String::as_str);
        let subject = Subject {
            host,
            domain,
            manifest,
            disks: disks.iter().copied().zip(starts.iter().map(Start::since)).collect(),
            state: state.into_iter().zip(state_indices.iter().map(offered)).collect(),
            needed: positions.flat_map(|(_, it)| it.lineages()).chain(holding.lineage).collect(),
            may_freeze: !task.skips_freeze && !starts.iter().any(Start::is_resumed),
        };
        let mut described = definitions::describe(host, domain, manifest.clone())?;
        let blank = disks.iter().filter(|item| manifest.is_blank(item));
        described.blank = blank.map(|item| item.name.clone()).collect();
        let last =
            holding.sequence.max(record.sequence).max(host.target(manifest.vm).last_sequence());

        let sent = Capture::take(&subject, hold).and_then(|capture| {
            let outcome = self.send_disks(&capture, &holding, task, &starts, &indices)?;
            capture.check_unchanged()?;
            if !outcome.is_point {
                return Ok(channel.send(&Part::Pause).map(|()| (outcome, None))?);
            }
            for (&index, state) in state_indices.iter().zip(&capture.state) {
                match state.contents.as_ref().filter(|_| offered(&index) != Some(&state.digest)) {
                    Some(bytes) => {
                        channel.send(&Part::State { index, length: bytes.len() as u64 })?;
                        channel.send_bytes(bytes)?;
                    }
                    None => channel.send(&Part::SameState(index))?,
                }
            }
            let commit = self.commit(&capture, described, last.unwrap_or(0).saturating_add(1));
            let captured_at_ms = now_ms().saturating_sub(commit.age_ms);
            channel.send(&Part::Commit(Box::new(commit.clone())))?;
            Ok((outcome, Some((commit, captured_at_ms))))
        });
        let released = capture::release(host, Some(domain), manifest.vm);
        let (mut outcome, point) = sent?;
        released?;
        self.transfer.wait_for_destination();
        channel.receive::<()>()?;

        if holding.is_damaged && record.verification.is_requested() {
            outcome.repaired_bytes = outcome.totals.sent_bytes - earlier.sent_bytes;
        }
        if !outcome.is_behind {
            host.estimates.set_left(manifest.vm, None);
        }
        protections.change(manifest.vm, |record| {
            record.name.clone_from(&manifest.name);
            record.templates = manifest.templates();
            record.verification.note(now_ms(), disks.iter().map(|it| &*it.name), &mut outcome);
            if let Some((commit, captured_at_ms)) = &point {
                note_point(record, commit, *captured_at_ms, &disks, &outcome);
            }
        })?;
        Ok((outcome, point.map(|(commit, _)| commit)))
    }

    /// Where the round starts on the item with this index.
    fn start(&self, record: &Protection, holding: &Holding, index: usize) -> Start {
        let (manifest, item) = (self.manifest, &self.manifest.items[index]);
        let run = protection::run_of(&self.host.config.run_directory, &manifest.name);
        let mark = |baseline: &'_ Baseline| {
            let run = run.as_deref().or(record.stopped_run());
            let mark = baseline.disks.get(&item.name);
            mark.filter(|it| it.changes(manifest, item, run) != Changes::Unknown)
                .map(|it| it.data_end)
        };
        let known = record.baselines.iter().filter(|it| mark(it).is_some()).map(|it| it.lineage);
        let mut start = Start::choose(holding.offered(index), &Vec::from_iter(known));
        let size = item.virtual_size().filter(|_| !manifest.is_blank(item)).unwrap_or(0);
        start.data_bytes =
            if item.is_device() { size } else { manifest.data_bytes(item).min(size) };
        start.verified = record.verification.cursor(&item.name);
        // A round since the recovery point may have written beyond the end of its data.
        let baseline =
            record.baselines.iter().find(|it| Some(it.lineage) == holding.untouched(index));
        start.copy_end = baseline.and_then(mark).flatten();
        start
    }

    /// `starts` and the items' `indices` have one entry for each disk of the capture.
    fn send_disks(
        &self,
        capture: &Capture<'_>,
        holding: &Holding,
        task: Task,
        starts: &[Start],
        indices: &[usize],
    ) -> Result<Outcome, Failure> {
        let (transfer, estimates, vm) = (self.transfer, &self.host.estimates, self.manifest.vm);
        let (mut disks, is_round) = (Captured::all(capture), self.manifest.is_round());
        let verifies = task.verify_bytes > 0;
        let mut round = round::Round::begin(capture.lineage, task, starts, &mut disks)?;
        let is_long = starts.iter().any(|it| it.is_resumed() || it.since().is_none());
        estimates.set_left(vm, (is_round && is_long).then(|| round.left_bytes()));
        let capture_time = self.end_job_early(capture, &mut round, &mut disks)?;
        let began = Instant::now();
        while let Some(leg) = round.next_leg(began.elapsed()) {
            transfer.expect_files(leg.bytes);
            self.channel.send(&Part::Disk(Leg::of(indices[leg.disk], &leg)))?;
            let report = |step| {
                let (step, bytes) = match step {
                    blocks::Step::Sent(bytes) => (Step::Sent(bytes), bytes),
                    blocks::Step::Skipped(bytes) => (Step::Skipped(bytes), bytes),
                    _ => (Step::Compared, 0),
                };
                transfer.advance(step);
                if is_round && leg.kind != Kind::Verification {
                    estimates.count_down(vm, bytes);
                }
            };
            let (disk, resumes) = (&mut disks[leg.disk], holding.positions.is_some());
            blocks::send(self.channel, &mut round, disk, resumes, || began.elapsed(), report)?;
        }
        let mut outcome = round.finish();
        if capture.backup.is_some() {
            outcome.capture_ms = milliseconds(capture_time.unwrap_or(capture.at.elapsed()));
        }
        for (index, found) in indices.iter().zip(&outcome.disks) {
            if verifies && found.is_verified && holding.positions.is_some() {
                self.channel.send(&Part::Verified(*index))?;
            }
        }
        Ok(outcome)
    }

    /// Reads ahead, so that no backup job runs while the data crosses the link. Gives the job's duration if it has ended.
    fn end_job_early(
        &self,
        capture: &Capture<'_>,
        round: &mut round::Round,
        disks: &mut [Captured<'_>],
    ) -> Result<Option<Duration>, Failure> {
        let Some(backup) = &capture.backup else { return Ok(None) };
        hold::at("read-ahead");
        if !round.read_ahead(disks, || capture.at.elapsed())? {
            disks.iter_mut().for_each(Captured::clear_buffer);
            return Ok(None);
        }
        disks.iter_mut().for_each(Captured::close);
        capture::release(self.host, Some(self.domain), self.manifest.vm)?;
        backup.stop_watching();
        Ok(Some(capture.at.elapsed()))
    }

    fn commit(&self, capture: &Capture<'_>, mut described: Described, sequence: u64) -> Commit {
        let Self { host, domain, manifest, .. } = *self;
        if manifest.is_round() && policy::service(described.text()).ready.is_some() {
            let (interfaces, _) =
                guests::interfaces(host, manifest.vm, domain, guests::ANSWERS_WITHIN)
                    .unwrap_or_default();
            described.addresses = interfaces.into_iter().map(|it| (it.mac, it.reported)).collect();
        }
        Commit {
            lineage: capture.lineage,
            age_ms: milliseconds(capture.at.elapsed()),
            quiesced: capture.quiesced,
            described,
            instant_ms: capture.instant_ms,
            sequence: Some(sequence),
        }
    }
}

/// The replica has confirmed a recovery point of these disks.
fn note_point(
    record: &mut Protection,
    commit: &Commit,
    captured_at_ms: u64,
    disks: &[&Item],
    outcome: &Outcome,
) {
    record.baselines.retain(|baseline| baseline.lineage == commit.lineage);
    for (item, found) in disks.iter().zip(&outcome.disks) {
        let marks = record.baselines.iter_mut().filter_map(|it| it.disks.get_mut(&item.name));
        marks.for_each(|mark| mark.data_end = found.data_end);
    }
    record.sequence = commit.sequence;
    record.terms.iter_mut().for_each(|terms| terms.has_seed = false);
    record.last = Some(Round {
        captured_at_ms,
        duration_ms: outcome.totals.duration_ms,
        quiesced: commit.quiesced,
        sent_bytes: outcome.totals.sent_bytes,
        compared: outcome.totals.compared,
        repaired_bytes: outcome.verdict,
    });
}
