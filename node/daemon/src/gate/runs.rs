//! What the hook tells the daemon about a guest that is about to run.

use std::{collections::BTreeSet, fs, io, time::Duration};

use lifeboat_protocol::ids::VmId;

use super::{
    Domain, Gate,
    formats::parse_id,
    marks::{Listing, Mark},
};

/// libvirt lists a guest as active by then, or has died during its start.
const LISTED_WITHIN: Duration = Duration::from_secs(120);

impl Gate {
    /// Call it before asking. Then either this start sees a new fence, or the daemon that has published it sees this.
    pub fn begin_start(&self, domain: &Domain) -> io::Result<()> {
        domain.id.map_or(Ok(()), |vm| self.marks.set(Mark::Starting, &vm.to_string(), ""))
    }

    pub fn end_start(&self, domain: &Domain) {
        if let Some(vm) = domain.id {
            self.marks.take(Mark::Starting, &vm.to_string());
        }
    }

    pub(super) fn starting(&self, listing: &Listing) -> BTreeSet<VmId> {
        let is_over = |name: &str| {
            let since =
                fs::metadata(self.marks.path(Mark::Starting, name)).and_then(|it| it.modified());
            since.is_ok_and(|it| it.elapsed().is_ok_and(|age| age >= LISTED_WITHIN))
        };
        listing.names(Mark::Starting).filter(|it| !is_over(it)).filter_map(parse_id).collect()
    }
}
