//! Tells the carrier which images it may take an arriving guest's pages from.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lifeboat_carrier::Image;
use lifeboat_hypervisor::{Hypervisor, VmId};
use lifeboat_protocol::{MoveId, departures::DESTINATION_STARTS_WITHIN};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::convert;
use crate::drivers::{carrier::CarrierLink, host::page_cache::CacheLink};

const INDEX_EVERY: Duration = Duration::from_secs(10);
/// An image that a long scan has not reached by then is indexed by the next.
const LINKED_FOR: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct DiskPages {
    pub(super) hypervisor: Arc<dyn Hypervisor>,
    pub(super) carrier: CarrierLink,
    pub(super) page_cache: CacheLink,
    /// The carrier can read an image only through a link in this directory.
    pub(super) links: PathBuf,
}

impl DiskPages {
    fn images(&self, vm: Option<VmId>) -> Option<Vec<Image>> {
        let Some(preflight) = self.hypervisor.preflight().filter(|_| !self.page_cache.is_off())
        else {
            return Some(Vec::new());
        };
        Some(
            preflight
                .page_sources(vm)?
                .into_iter()
                .filter_map(|(path, is_shared)| Some(Image::new(self.link(&path).ok()?, is_shared)))
                .collect(),
        )
    }

    fn link(&self, image: &Path) -> io::Result<PathBuf> {
        let link = self.links.join(format!(
            "{:016x}",
            getrandom::u64().map_err(|it| io::Error::other(it.to_string()))?
        ));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.links)?;
        symlink(image, &link).map(|()| link)
    }

    fn remove_old_links(&self) {
        let is_old = |link: &fs::DirEntry| {
            link.metadata()
                .and_then(|it| it.modified())
                .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LINKED_FOR))
        };
        for link in fs::read_dir(&self.links).into_iter().flatten().flatten().filter(is_old) {
            // The next call tries again.
            let _ = fs::remove_file(link.path());
        }
    }

    /// Keeps the images of the VMs that have a replica here indexed, until the daemon ends.
    pub(super) async fn index_ahead(self) {
        while self.hypervisor.preflight().is_some() {
            let Some((carrier, limit_bytes)) =
                self.carrier.client().ok().zip(self.page_cache.index_bytes())
            else {
                sleep(POLL).await;
                continue;
            };
            if let Err(error) =
                carrier.index_images(self.images(None).unwrap_or_default(), limit_bytes).await
            {
                debug!(%error, "images are not indexed");
            }
            self.remove_old_links();
            sleep(INDEX_EVERY).await;
        }
        std::future::pending().await
    }

    /// Names the images of an accepted migration, as soon as they are known.
    pub(super) async fn supply(self, id: MoveId) {
        let (vm, deadline) =
            (Some(convert::hypervisor_id(id.vm)), Instant::now() + DESTINATION_STARTS_WITHIN);
        while self.images(vm).is_none() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        let Some(images) = self.images(vm).filter(|it| !it.is_empty()) else { return };
        if let Err(error) =
            async { self.carrier.client()?.supply_pages(&id.to_string(), images).await }.await
        {
            debug!(vm = %id.vm, %error, "its images supply no pages");
        }
    }
}
