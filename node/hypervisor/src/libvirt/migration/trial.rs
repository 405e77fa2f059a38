//! Has the destination of a restart migration prove that it can start the VM, before the source gives it up.
//!
//! No check foresees everything that libvirt, its hooks and QEMU may refuse. So the VM is started paused, and stopped
//! again. If that fails, so does the transfer, and the source boots the guest again.
//!
//! Invariants:
//! - The guest executes no instruction, and its replica, NVRAM and TPM state are not opened for writing.
//! - The trial has the VM's name but a UUID that no inventory lists, so it is never taken for an instance.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::MutexGuard,
};

use roxmltree::Node;
use virt::{connect::Connect, sys};

use crate::{
    VmId,
    files::{access::Access, at, if_present, image, paths},
    libvirt::{
        admission::boot,
        api::{
            calls,
            domain::id_of_trial,
            failure::Failure,
            xml::{self, Query},
        },
        disks::staging,
        durable,
        needs::{self, resources, rewrite, variables},
        transfer::receiver::Receiver,
    },
};

/// Removed when it is dropped.
struct Scratch {
    files: Vec<PathBuf>,
    tpm: PathBuf,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.files.iter().for_each(|file| drop(durable::remove(file)));
        let _ = fs::remove_dir_all(&self.tpm);
    }
}

impl Scratch {
    fn beside(&mut self, original: &Path) -> io::Result<PathBuf> {
        let file = scratch_file(original);
        if_present(fs::remove_file(&file)).map_err(at(&file))?;
        self.files.push(file.clone());
        Ok(file)
    }
}

fn scratch_file(original: &Path) -> PathBuf {
    paths::sibling(original, ".", ".lifeboat-trial")
}

/// Fails if the VM cannot boot beside those that wait for their boot. Its files are in place, and it is not defined
/// yet. The result must be held until it is.
pub(super) fn prove<'a>(
    receiver: &Receiver<'a>,
    definition: &str,
) -> Result<Option<MutexGuard<'a, ()>>, Failure> {
    let (host, vm) = (receiver.host, receiver.manifest.vm);
    let competes = resources::takes_any(xml::parse(definition)?.root_element());
    let turn = competes.then(|| host.waiting_boots.turn());
    let lacking = boot::check(definition, &host.waiting_boots.others(&receiver.connection, vm)?)?;
    if let Some(finding) = lacking.first() {
        return Err(Failure::Blocked(vec![host.failed_boots.note(vm, &finding.problem)]));
    }
    start_paused(receiver, definition).map(|()| turn)
}

fn start_paused(receiver: &Receiver<'_>, definition: &str) -> Result<(), Failure> {
    let vm = receiver.manifest.vm;
    let mut scratch = Scratch { files: Vec::new(), tpm: needs::tpm_directory(id_of_trial(vm)) };
    let text = match prepare(receiver, definition, &mut scratch) {
        Ok(text) => text,
        // That says nothing about the VM, which must not stay at a failing site for it.
        Err(failure) => {
            tracing::warn!(%vm, %failure, "cannot try its start before the handover");
            return Ok(());
        }
    };
    let flags = sys::VIR_DOMAIN_START_PAUSED | sys::VIR_DOMAIN_START_AUTODESTROY;
    match receiver.connection.create_domain_xml(&text, flags) {
        Ok(domain) => Ok(domain.destroy()?),
        Err(error) if !receiver.connection.is_alive()? => Err(error.into()),
        Err(error) => Err(Failure::Blocked(vec![
            receiver.host.failed_boots.note(vm, error.message().trim_end()),
        ])),
    }
}

/// Removes what a crash has left of a trial. `files` are the VM's own.
pub(super) fn clean_up(
    connection: &Connect,
    vm: VmId,
    files: impl Iterator<Item = PathBuf>,
) -> Result<(), Failure> {
    calls::about(connection, id_of_trial(vm), |domain| Ok(domain.destroy()?))?;
    let files = files.map(|it| scratch_file(&it)).filter(|it| it.exists()).collect();
    drop(Scratch { files, tpm: needs::tpm_directory(id_of_trial(vm)) });
    Ok(())
}

/// The trial's definition, with its own copies of what must not change.
fn prepare(
    receiver: &Receiver<'_>,
    definition: &str,
    scratch: &mut Scratch,
) -> Result<String, Failure> {
    let document = xml::parse(definition)?;
    let (domain, vm) = (document.root_element(), receiver.manifest.vm);
    let nvram = copy_nvram(domain, scratch)?;
    copy_tpm(&needs::tpm_directory(vm), &scratch.tpm)?;
    let mut text = rewrite::with_identity(definition, id_of_trial(vm), nvram.as_deref())?;
    for (item, action) in receiver.manifest.items.iter().zip(&receiver.decision.actions) {
        let Some(to) = action.placement().filter(|to| to.replica.is_some()) else { continue };
        let mut disks = domain.all("devices/disk").into_iter();
        let disk = disks.find(|it| it.attribute_at("target", "dev") == item.target.as_deref());
        let Some(disk) = disk else { continue };
        let (file, size) = (scratch.beside(&to.path)?, item.virtual_size().unwrap_or(0));
        image::create_overlay(&file, size, &to.path, &item.format, false)?;
        copy_access(&to.path, &file)?;
        text = rewrite::add_top_image(&text, disk, &file)?;
    }
    Ok(text)
}

/// `None` if the NVRAM is no file.
fn copy_nvram<'a>(domain: Node<'a, 'a>, scratch: &mut Scratch) -> io::Result<Option<PathBuf>> {
    let named = variables::file(domain);
    let Some(original) = named.as_deref().filter(|it| it.is_file()) else { return Ok(None) };
    let copy = scratch.beside(original)?;
    fs::copy(original, &copy).map_err(at(&copy))?;
    copy_access(original, &copy).map(|()| Some(copy))
}

fn copy_tpm(from: &Path, to: &Path) -> io::Result<()> {
    let Some(metadata) = if_present(fs::metadata(from))? else { return Ok(()) };
    if metadata.is_file() {
        return fs::copy(from, to).map_err(at(to)).and_then(|_| copy_access(from, to));
    }
    staging::create_directory(to, Some(&Access::of(&metadata)), None)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy_tpm(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

fn copy_access(from: &Path, to: &Path) -> io::Result<()> {
    Access::of(&fs::metadata(from)?).apply(&fs::File::open(to)?, None).map_err(at(to))
}
