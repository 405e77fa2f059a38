//! Tells the carrier which images it may take an arriving guest's pages from.

use std::{sync::Arc, time::Duration};

use lifeboat_carrier::Image;
use lifeboat_hypervisor::{Hypervisor, VmId};
use lifeboat_protocol::{MoveId, departures::DESTINATION_STARTS_WITHIN};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::convert;
use crate::drivers::{carrier::CarrierLink, host::page_cache::CacheLink};

const INDEX_EVERY: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct DiskPages {
    pub(super) hypervisor: Arc<dyn Hypervisor>,
    pub(super) carrier: CarrierLink,
    pub(super) page_cache: CacheLink,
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
                .map(|(path, is_shared)| Image::new(path, is_shared))
                .collect(),
        )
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
            sleep(INDEX_EVERY).await;
        }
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
