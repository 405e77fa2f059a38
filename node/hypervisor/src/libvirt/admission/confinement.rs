//! Applies the [allow-list](crate::libvirt::confine) to an offer, and to a VM that is about to be defined.

use virt::connect::Connect;

use crate::{
    files::save,
    libvirt::{
        api::failure::Failure,
        confine::{self, Inspector},
        host::{Host, residents::Freshness},
        needs::{
            self, Item, Manifest, placement::Action, pools::Pool, rewrite::Rewrite, ties::Ties,
        },
        records::arrival::Arrival,
    },
    preflight::Finding,
};

pub(crate) fn inspector(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
    freshness: Freshness,
) -> Result<Inspector, Failure> {
    let (vm, pools) = (manifest.vm, Pool::all(connection)?);
    // Paths are derived from the name.
    if manifest.name.contains('/') {
        return Err(Failure::Refused("a VM's name cannot contain a slash".into()));
    }
    let inspector = Inspector::new(host, connection, (vm, &manifest.name), &pools, || {
        let mut uses = super::uses(host, connection, vm, freshness)?;
        uses.extend(host.records.other_arrivals(vm).iter().flat_map(Arrival::uses));
        Ok(uses)
    })?;
    inspector.allow(
        &super::home::of_returning(host, manifest).and_then(|it| it.ties).unwrap_or_default(),
    )
}

/// What this host's allow-list would refuse if the VM left and came back, or had its replica here.
pub(crate) fn review_return(
    host: &Host,
    connection: &Connect,
    manifest: &Manifest,
) -> Result<Vec<Finding>, Failure> {
    let inspector = Inspector::new(
        host,
        connection,
        (manifest.vm, &manifest.name),
        &Pool::all(connection)?,
        || Ok(Vec::new()),
    )?;
    let inspector =
        inspector.allow(&manifest.ties.clone().filter(Ties::any).unwrap_or_default())?;
    // Their wirings and their images are allowed as a whole.
    let mut manifest = manifest.clone();
    let volumes = manifest.volumes().to_vec();
    manifest.retain_items(|item| volumes.iter().all(|it| Some(&it.target) != item.target.as_ref()));
    let rewrite = Rewrite {
        wirings: manifest.ties.as_ref().map(Ties::wirings).unwrap_or_default(),
        ..Rewrite::default()
    };
    let (code, me) =
        (if inspector.enforces() { "no-way-back" } else { "unconfined" }, &host.settings().host);
    let warning = |it: Finding| {
        Finding::warning(
            code,
            format!("confinement on {me} would refuse its return: {}", it.problem),
            it.fix,
        )
    };
    Ok(super::distinct(review(&inspector, &manifest, &rewrite)?).into_iter().map(warning).collect())
}

fn has_file_as_replica(item: &Item) -> bool {
    item.is_device() && item.writable
}

/// What must pass before any file is read or the emulator is run. Conflicts with other VMs are left to [`review_actions`],
/// since a file that is copied may replace the one that is here.
pub(super) fn review(
    inspector: &Inspector,
    manifest: &Manifest,
    rewrite: &Rewrite,
) -> Result<Vec<Finding>, Failure> {
    let mut found = Vec::new();
    for text in manifest.definitions() {
        found.extend(inspector.review(&rewrite.apply(&manifest.with_devices_on_files(text)?)?)?);
    }
    for text in manifest.snapshots.iter().filter(|_| !manifest.is_round()) {
        let of_snapshot =
            |it: Finding| Finding { problem: format!("in a snapshot, {}", it.problem), ..it };
        let new =
            inspector.review(&rewrite.apply(text)?)?.into_iter().filter(|it| !found.contains(it));
        found.extend(Vec::from_iter(new.map(of_snapshot)));
    }
    let items = manifest.items.iter().filter(|item| !has_file_as_replica(item));
    found.extend(
        items.filter_map(|item| {
            confine::check_offered(inspector, item, &rewrite.mapping, false).err()
        }),
    );
    found.retain(|it| it.code != "file-in-use");
    Ok(found)
}

/// Checks the items that are used where they are. The flag says that a replica does not need the item.
pub(super) fn review_actions(
    inspector: &Inspector,
    manifest: &Manifest,
    rewrite: &Rewrite,
    actions: &[Action],
) -> Vec<(Finding, bool)> {
    let check = |(item, action): (&Item, &Action)| {
        let is_shared = matches!(action, Action::Shared);
        let is_in_place = is_shared
            || matches!(action, Action::Identical(_))
            || has_file_as_replica(item) && !manifest.is_round();
        let refusal = confine::check_offered(inspector, item, &rewrite.mapping, is_shared)
            .err()
            .filter(|_| is_in_place)?;
        Some((refusal, has_file_as_replica(item) && !is_shared))
    };
    manifest.items.iter().zip(actions).filter_map(check).collect()
}

/// The next start of a VM uses the definition inside its managed save, whatever the source has said of that file.
pub(crate) fn admit_save(
    inspector: &Inspector,
    name: &str,
    rewrite: &Rewrite,
) -> Result<(), Failure> {
    let save = needs::managed_save(name);
    if !inspector.enforces() || !save.try_exists()? {
        return Ok(());
    }
    let saved = save::definition(&save)?;
    inspector.admit_emulator(&saved)?;
    inspector.admit(&rewrite.apply(&saved)?)
}
