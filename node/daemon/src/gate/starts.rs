//! What the gate's files mean for one start of a VM.

use std::{collections::BTreeMap, fs, io, os::unix::fs::OpenOptionsExt, time::Duration};

use lifeboat_protocol::{
    ids::VmId,
    ownership::{Fence, Probe},
};

use super::{Gate, Guarded, formats::parse_id, marks::Mark};

/// libvirt prepares an incoming migration right after it has announced it.
const INCOMING_WITHIN: Duration = Duration::from_secs(10);

/// A VM as libvirt or an operator gives it. Without a UUID, its name identifies it.
#[derive(Debug, Clone)]
pub struct Domain {
    pub name: String,
    pub id: Option<VmId>,
}

impl Domain {
    /// libvirt writes the domain's UUID before any other `uuid` element, and escapes `<` in text.
    pub fn new(name: &str, xml: &str) -> Self {
        let element = xml.split_once("<uuid>").and_then(|(_, rest)| rest.split_once("</uuid>"));
        Self { name: name.to_owned(), id: element.and_then(|(text, _)| parse_id(text)) }
    }

    fn is(&self, vm: VmId, name: &str) -> bool {
        self.id.map_or(self.name == name, |id| id == vm)
    }

    fn id_text(&self) -> String {
        self.id.map(|id| id.to_string()).unwrap_or_default()
    }
}

impl Gate {
    /// Why the VM must not start. Notes a start that the daemon is to repeat, also after an error.
    pub fn ask(&self, domain: &Domain) -> io::Result<Option<Fence>> {
        let fence = self.fence(domain);
        if matches!(
            fence,
            Err(_) | Ok(Some(Fence::Held(_) | Fence::Removed | Fence::Recovering(_)))
        ) {
            self.marks.set(Mark::Held, &domain.name, &domain.id_text())?;
            // The daemon may have lifted the fence, and looked for refused starts, in between.
            if matches!(self.fence(domain), Ok(None)) && self.marks.take(Mark::Held, &domain.name) {
                return Ok(None);
            }
        }
        fence
    }

    /// Asks the daemon to start the VM once it may.
    pub(crate) fn want(&self, domain: &Domain) -> io::Result<()> {
        self.marks.set(Mark::Held, &domain.name, &domain.id_text())
    }

    /// Whether the VM's start would be refused. Changes nothing.
    pub fn holds(&self, vm: VmId, name: &str) -> bool {
        self.fence_of(vm, name).is_some()
    }

    /// Why it would be refused. A gate that cannot be read holds every VM.
    pub(crate) fn fence_of(&self, vm: VmId, name: &str) -> Option<Fence> {
        let domain = Domain { name: name.to_owned(), id: Some(vm) };
        self.fence(&domain).unwrap_or(Some(Fence::Held(Vec::new())))
    }

    fn fence(&self, domain: &Domain) -> io::Result<Option<Fence>> {
        if self.marks.has(Mark::Released, &domain.name) {
            return Ok(None);
        }
        if let Some(fences) = self.published()? {
            let own = fences.into_iter().find(|(vm, (name, _))| domain.is(*vm, name));
            return Ok(own.map(|(_, (_, fence))| fence));
        }
        if self.marks.has(Mark::Fenced, &domain.name) {
            return Ok(Some(Fence::Displaced));
        }
        if self.marks.has(Mark::Cleared, "") {
            return Ok(None);
        }
        let is_guarded = match self.guarded()? {
            Some(vms) => vms.iter().any(|(vm, it)| domain.is(*vm, &it.name)),
            None => self.protected()?.iter().any(|(vm, name)| domain.is(*vm, name)),
        };
        let is_held = is_guarded || self.exposed()?.contains(&domain.name);
        Ok(is_held.then(|| Fence::Held(Vec::new())))
    }

    /// The driver's protected VMs, which an earlier release lists late. An unreadable record has no name.
    fn protected(&self) -> io::Result<BTreeMap<VmId, String>> {
        let records = lifeboat_store::list(&self.state_dir.join("protected"))?;
        let vms = records.iter().filter_map(|path| {
            let vm = parse_id(path.file_name()?.to_str()?.strip_suffix(".json")?)?;
            let record: serde_json::Value =
                serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default();
            Some((vm, record["name"].as_str().unwrap_or_default().to_owned()))
        });
        Ok(vms.collect())
    }

    /// Whether the VM may run here only with its permit. True if that cannot be read.
    pub fn needs_permit(&self, domain: &Domain) -> bool {
        let needs = |(vm, it): (VmId, Guarded)| it.needs_permit && domain.is(vm, &it.name);
        self.guarded().map_or(true, |vms| vms.into_iter().flatten().any(needs))
    }

    /// Whether a boot would hold any VM of this host for others.
    pub fn holds_any(&self) -> io::Result<bool> {
        let guards_any = match self.guarded()? {
            Some(vms) => vms.values().any(|it| {
                !it.needs_permit || it.probe.as_ref().is_some_and(|it| !it.awaited().is_empty())
            }),
            None => !self.protected()?.is_empty(),
        };
        Ok(!self.exposed()?.is_empty() || guards_any)
    }

    /// The VMs whose start was refused and would be again, by name.
    pub fn refused(&self) -> BTreeMap<String, Fence> {
        let fenced = |domain: Domain| Some((domain.name.clone(), self.fence(&domain).ok()??));
        self.held().filter_map(fenced).collect()
    }

    /// Why the VM of this name must not start. Changes nothing.
    pub fn fence_by_name(&self, name: &str) -> io::Result<Option<Fence>> {
        let refused = self.held().find(|domain| domain.name == name);
        self.fence(&refused.unwrap_or_else(|| Domain { name: name.to_owned(), id: None }))
    }

    /// The operator's override without a daemon. False, without a change, if nothing would stop the VM.
    pub fn release(&self, name: &str) -> io::Result<bool> {
        if !matches!(self.fence_by_name(name), Ok(None)) {
            self.marks.set(Mark::Released, name, "")?;
        }
        Ok(self.marks.has(Mark::Released, name))
    }

    /// Exempts the VM's next start, if that follows at once.
    pub fn expect_incoming(&self, domain: &Domain) -> io::Result<()> {
        self.marks.set(Mark::Incoming, &domain.name, &domain.id_text())
    }

    /// Whether this start is the migration that was announced. True at most once.
    pub fn take_incoming(&self, domain: &Domain) -> bool {
        let since = fs::metadata(self.marks.path(Mark::Incoming, &domain.name))
            .and_then(|it| it.modified());
        let is_recent = since.is_ok_and(|it| it.elapsed().is_ok_and(|age| age < INCOMING_WITHIN));
        let is_same = self.marks.read(Mark::Incoming, &domain.name) == Some(domain.id_text());
        self.marks.take(Mark::Incoming, &domain.name) && is_recent && is_same
    }

    /// The question that may end the VM's hold. `None` if it is not held, or if only the daemon can decide.
    pub fn probe(&self, domain: &Domain) -> Option<(VmId, Probe)> {
        let may_ask = matches!(self.fence(domain), Ok(Some(Fence::Held(_))))
            && matches!(self.published(), Ok(None))
            && !self.marks.has(Mark::TimedOut, "")
            && !self.exposed().ok()?.contains(&domain.name);
        let vm = domain.id.filter(|_| may_ask)?;
        Some((vm, self.guarded().ok()??.remove(&vm)?.probe?))
    }

    /// Waits until no other process probes, and keeps them out while the file is open.
    pub fn lock_probes(&self) -> io::Result<fs::File> {
        self.marks.create_directory()?;
        let path = self.marks.file("probe.lock");
        let file = fs::File::options().create(true).append(true).mode(0o600).open(path)?;
        file.lock().map(|()| file)
    }

    /// Ends all probes of this boot, so that a silent host delays only one start.
    pub fn stop_probing(&self) -> io::Result<()> {
        self.marks.set(Mark::TimedOut, "", "")
    }
}
