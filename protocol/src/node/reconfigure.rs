//! Gives a running node a new member list, and tells which hosts have another.

use alloc::{string::String, vec::Vec};

use super::Node;
use crate::{
    cluster::agreement::Difference, directory::Directory, effects::Effects, input::Input,
    texts::Invalid, time::Instant,
};

impl Node {
    /// Replaces the hosts, sites and links. Migrations continue, except that a host which is no longer listed counts
    /// as unreachable. Poll for outputs afterwards.
    ///
    /// `shared` holds what else must be equal on all hosts, as names and values. From the first call on, the node
    /// compares that and its member list with those of the other hosts.
    ///
    /// # Errors
    /// A sentence, if this host is not listed or is listed in another site. Nothing has changed then.
    pub fn reconfigure(
        &mut self,
        now: Instant,
        directory: Directory,
        shared: Vec<(String, String)>,
    ) -> Result<(), String> {
        match directory.site_of(self.local.me) {
            None => return Err(Invalid::NotListed.text()),
            Some(site) if site != self.local.site => return Err(Invalid::SiteChanged.text()),
            Some(_) => {}
        }
        let mut fx = Effects::default();
        if directory != self.local.directory {
            let before = core::mem::replace(&mut self.local.directory, directory);
            self.host.reconfigure(&self.local);
            self.requests.reconfigure(&self.local);
            let updates = self.cluster.reconfigure(now, &self.local);
            self.bandwidth_mut().reconfigure(now, &before);
            self.take_updates(now, updates, &mut fx);
            self.inventory_mut().mark_changed();
            self.pace.reschedule();
        }
        self.cluster.compare(now, shared);
        self.flush(now, fx);
        self.handle(now, Input::Wake);
        Ok(())
    }

    /// The reachable hosts whose member lists or shared settings differ from this one's. Hosts of older versions
    /// are not compared.
    pub fn differences(&self, now: Instant) -> Vec<Difference> {
        self.cluster.differences(now)
    }
}
