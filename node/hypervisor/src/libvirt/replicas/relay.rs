//! Copies a replica's recovery point to another host, by taking the source's part in a [round](super::round).
//!
//! Invariant: the replica here does not change, so a relay may be interrupted or repeated at any time.

use std::{
    collections::BTreeSet, fs, io, ops::Range, os::unix::net::UnixStream, path::PathBuf, sync::Arc,
    time::Instant,
};

use lifeboat_replica::{
    blocks,
    disks::{CapturedDisk, Changes, Disk},
    round::{Round, Start, Task},
    target::{Holding, Leg},
};
use serde::{Deserialize, Serialize};
use virt::connect::Connect;

use super::{
    Replication,
    evidence::{self, CODE},
    media,
    operations::on_thread,
    reading,
    round::Part,
};
use crate::{
    HypervisorError, VmId,
    files::{
        at,
        chain::Layer,
        channel::FileChannel,
        export::{Export, Mode},
        nbd::{Context, Nbd},
        provenance::Origin,
        sharing::{Probe, Probes},
        status::Filesystem,
    },
    libvirt::{
        activity::{interrupt::Interrupt, outgoing::Transfer},
        admission::{
            self,
            boot::{self, Circumstances},
        },
        api::{calls::refused, failure::Failure},
        drill,
        host::{Host, describe},
        needs::{Backend, Declared, Manifest, Purpose, Travelling, pools::Pool, survey},
        records::{
            history::Selected,
            replica::{Commit, Described},
        },
        support::now_ms,
        transfer::sender,
    },
    preflight::{Assessment, Disposition, Finding, Requirements},
};

impl Replication {
    pub(crate) async fn offer_replica(
        &self,
        vm: VmId,
        probes: Arc<Probes>,
    ) -> Result<Requirements, HypervisorError> {
        let work = move |host: &Arc<Host>, connection: &Connect| {
            let selected = reading::select(host, vm, u64::MAX)?;
            let (offer, _, probes) = Offer::of(host, connection, &selected, &probes)?;
            describe::hold_for_checks(host, probes);
            Ok(Requirements::new(serde_json::to_value(offer).map_err(io::Error::from)?))
        };
        self.host.client.on_storage_once(&self.host, vm, "describe a replica", work).await
    }

    pub(crate) async fn assess_replica(
        &self,
        offer: Requirements,
    ) -> Result<Assessment, HypervisorError> {
        let what = "check the copy of a replica";
        let offer: Offer = serde_json::from_value(offer.manifest).map_err(|error| {
            refused(what, format!("{error}; run the same lifeboat version on both hosts"))
        })?;
        let vm = offer.manifest.vm;
        let work = move |host: &Arc<Host>, connection: &Connect| offer.assess(host, connection);
        self.host.client.on_storage_once(&self.host, vm, what, work).await
    }

    pub(crate) async fn relay(
        self: &Arc<Self>,
        vm: VmId,
        stream: UnixStream,
    ) -> Result<(), HypervisorError> {
        let work = move |this: &Arc<Self>, connection: &Connect, interrupt: &Arc<Interrupt>| {
            send(&this.host, connection, vm, stream, interrupt)
        };
        on_thread(self, "copy a replica", work).await
    }
}

/// A recovery point, as its host describes it to another.
#[derive(Serialize, Deserialize)]
struct Offer {
    /// That of a round. Its read-only and shared files are this host's.
    manifest: Manifest,
    /// The items whose contents the point has.
    held: BTreeSet<String>,
    boots: bool,
}

impl Offer {
    /// Also gives the VM as it would boot. The offer is valid while the probes are held.
    fn of(
        host: &Host,
        connection: &Connect,
        Selected { point, is_latest, .. }: &Selected,
        probes: &Probes,
    ) -> Result<(Self, Described, Vec<Arc<Probe>>), Failure> {
        let mut described = point.described.clone();
        let terms = host.target(described.manifest.vm).replica().source.filter(|_| *is_latest);
        let terms = terms.ok_or_else(|| Failure::Refused("it has no intact replica".into()))?;
        let held = || point.disks.iter().chain(&point.state);
        for file in held().map(|it| &it.file) {
            // The other host could write its copy to this very file.
            if Filesystem::of(file).map_err(at(file))?.networked {
                return Err(Failure::Refused("its replica is on a network file system".into()));
            }
        }
        media::eject_missing(host, connection, &mut described)?;
        let (mut manifest, mut written) = (described.manifest.clone(), Vec::new());
        let mapping = admission::mapping(host, &manifest, &Pool::all(connection)?, &mut Vec::new());
        let held = BTreeSet::from_iter(held().map(|it| it.name.clone()));
        for item in &mut manifest.items {
            let path = mapping.path(item.path());
            let Backend::Local(local) = &mut item.backend else { continue };
            item.changing = false;
            if held.contains(&item.name) {
                item.declared = Some(Declared::Copy);
                (local.has_writer, local.other_writer, local.probe) = (false, None, None);
                continue;
            }
            **local = survey::examine(&path, item.format == "qcow2").map_err(at(&path))?;
            let probe = local.kind.probe_directory(&local.resolved).and_then(|it| probes.get(it));
            local.probe = probe.as_deref().map(Probe::nonce);
            written.extend(probe);
            local.digest =
                match host.records.provenance.get(&local.resolved).map_err(io::Error::other)? {
                    Some(Origin::CopyOf { digest, .. }) => Some(digest),
                    _ => host.digests.known(&local.resolved, local.stamp),
                };
        }
        manifest.protection = Some(Travelling {
            terms: Some(terms.clone()),
            reversed: terms,
            obsolete: BTreeSet::new(),
            bitmaps: BTreeSet::new(),
            pending: Default::default(),
            memory_bytes: described.summary.memory_bytes,
            purpose: Purpose::Round,
            frozen: false,
            untracked: Default::default(),
            is_last_copy: false,
            deleted: BTreeSet::new(),
            templates: manifest.templates(),
        });
        Ok((Self { manifest, held, boots: described.summary.is_active }, described, written))
    }

    /// At the other host: whether it takes the point, and could boot it.
    fn assess(&self, host: &Host, connection: &Connect) -> Result<Assessment, Failure> {
        let mut assessment = admission::decide(host, connection, &self.manifest)?.assessment;
        assessment.findings.retain(|it| it.blocks);
        assessment.findings.extend(self.unshared(&assessment));
        let written = assessment.files.iter().filter(|it| self.held.contains(&it.source));
        let unwritable = evidence::check_writable(written.map(|it| it.destination.as_ref()));
        assessment.findings.extend(unwritable.into_iter().map(|it| Finding { blocks: true, ..it }));
        let machine = Manifest { protection: None, ..self.manifest.clone() };
        let circumstances = Circumstances { boots: self.boots, goes_back: true };
        assessment
            .findings
            .extend(boot::recovered(host, connection, &machine, circumstances)?.findings);
        Ok(assessment)
    }

    /// A blocker for each file that the VM writes to, and that neither the point nor the other host has.
    fn unshared(&self, assessment: &Assessment) -> Vec<Finding> {
        let lacking = assessment.files.iter().filter(|it| {
            it.writable && it.disposition != Disposition::Shared && !self.held.contains(&it.source)
        });
        Vec::from_iter(lacking.map(|it| {
            let problem = format!("it does not share the storage of {}", it.source);
            Finding::blocker(CODE, problem, "mount that storage there")
        }))
    }
}

/// Sends the latest recovery point. The other host continues where an earlier attempt has ended.
fn send(
    host: &Arc<Host>,
    connection: &Connect,
    vm: VmId,
    stream: UnixStream,
    interrupt: &Arc<Interrupt>,
) -> Result<(), Failure> {
    interrupt.watch(&stream)?;
    drill::end(host, vm)?;
    let (_turn, selected) = reading::open(host, vm, u64::MAX)?;
    let (mut offer, described, probes) =
        Offer::of(host, connection, &selected, &Probes::default())?;
    let channel = FileChannel::new(stream);
    let assessment = sender::offer(host, &channel, &mut offer.manifest)?.assessment;
    drop(probes);
    Failure::unless_clear(offer.unshared(&assessment))?;
    let relay = Relay { host, manifest: &offer.manifest, selected: &selected, channel: &channel };
    let (transfer, mut is_sent) = (Transfer::for_round(interrupt), false);
    let replicate = |_| relay.exchange(&described).map(|()| is_sent = true);
    let served = sender::serve(host, &offer.manifest, &channel, &transfer, None, replicate);
    host.estimates.set_left(vm, None);
    match served?.is_continue() && is_sent {
        true => Ok(()),
        false => Err(Failure::Refused("the other host has not taken the replica".into())),
    }
}

struct Relay<'a> {
    host: &'a Host,
    manifest: &'a Manifest,
    selected: &'a Selected,
    channel: &'a FileChannel,
}

impl Relay<'_> {
    fn index_of(&self, name: &str) -> io::Result<usize> {
        let index = self.manifest.items.iter().position(|it| it.name == name);
        index.ok_or_else(|| io::Error::other(format!("the definition does not have {name}")))
    }

    fn exchange(&self, described: &Described) -> Result<(), Failure> {
        let (channel, point) = (self.channel, &self.selected.point);
        let holding = channel.receive::<Holding>()?;
        let indices = point.disks.iter().map(|it| self.index_of(&it.name));
        let indices = indices.collect::<io::Result<Vec<_>>>()?;
        if indices.iter().all(|it| holding.untouched(*it) == Some(point.lineage)) {
            channel.send(&Part::Pause)?;
            return Ok(channel.receive()?);
        }
        self.send_disks(&holding, &indices)?;
        for held in &point.state {
            let bytes = fs::read(&held.file).map_err(at(&held.file))?;
            let (index, length) = (self.index_of(&held.name)?, bytes.len() as u64);
            channel.send(&Part::State { index, length })?;
            channel.send_bytes(&bytes)?;
        }
        channel.send(&Part::Commit(Box::new(Commit {
            lineage: point.lineage,
            age_ms: point.age_ms(now_ms()),
            quiesced: point.quiesced,
            described: described.clone(),
            instant_ms: point.instant_ms,
            sequence: point.sequence,
        })))?;
        Ok(channel.receive()?)
    }

    /// `indices` has the item of each of the point's disks.
    fn send_disks(&self, holding: &Holding, indices: &[usize]) -> io::Result<()> {
        let (lineage, mut starts, mut disks) =
            (self.selected.point.lineage, Vec::new(), Vec::new());
        for (index, chain) in indices.iter().zip(&self.selected.chains) {
            let item = &self.manifest.items[*index];
            let size = item.virtual_size().unwrap_or(0).next_multiple_of(512);
            let mut start = Start::choose(holding.offered(*index), &[lineage]);
            start.data_bytes = self.manifest.data_bytes(item).min(size);
            starts.push(start);
            let sockets = self.host.nbd_sockets();
            disks.push(PointDisk { lineage, size, chain, sockets, export: None });
        }
        let mut round = Round::begin(lineage, Task::complete(false), &starts, &mut disks)?;
        let (began, resumes) = (Instant::now(), holding.positions.is_some());
        while let Some(leg) = round.next_leg(began.elapsed()) {
            self.channel.send(&Part::Disk(Leg::of(indices[leg.disk], &leg)))?;
            let disk = &mut disks[leg.disk];
            blocks::send(self.channel, &mut round, disk, resumes, || began.elapsed(), |_| ())?;
        }
        match round.finish().is_point {
            true => Ok(()),
            false => Err(io::Error::other("the copy of the replica is incomplete")),
        }
    }
}

/// One disk of a recovery point. It is opened when it is first read.
struct PointDisk<'a> {
    lineage: u64,
    size: u64,
    chain: &'a [Layer],
    sockets: PathBuf,
    export: Option<Export>,
}

impl PointDisk<'_> {
    fn nbd(&mut self) -> io::Result<&mut Nbd> {
        let open = || Export::open_chain(&self.sockets, self.chain, Mode::Read(Context::Zeros));
        let export = self.export.take().map_or_else(open, Ok)?;
        if export.nbd.size() != self.size {
            return Err(io::Error::other("a disk of the replica does not have its recorded size"));
        }
        Ok(&mut self.export.insert(export).nbd)
    }
}

impl Disk for PointDisk<'_> {
    fn size(&self) -> u64 {
        self.size
    }

    fn zeros(&mut self, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
        self.nbd()?.flagged(range)
    }

    fn read(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.nbd()?.read(offset, bytes)
    }
}

impl CapturedDisk for PointDisk<'_> {
    fn changes(&mut self, since: u64) -> Changes {
        if since == self.lineage { Changes::None } else { Changes::Unknown }
    }

    fn is_tracked(&self) -> bool {
        true
    }
}
