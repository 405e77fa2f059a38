//! Follows a change of the links.

use super::{Bandwidth, State, within_site};
use crate::{
    capacity::Capacity, directory::Directory, ids::LinkId, time::Instant, tokens::holder::Holder,
};

impl Bandwidth<'_, &mut State> {
    /// Links that remain keep their estimates, leases and ledgers.
    pub(crate) fn reconfigure(&mut self, now: Instant, before: &Directory) {
        let (directory, config) = (&self.local.directory, &self.local.config);
        let state = &mut *self.state;
        let exists = |link: LinkId| !directory.link_name(link).is_empty();
        state.capacities.retain(|link, _| exists(*link));
        for (link, capacity) in within_site::capacities(self.local) {
            state.capacities.entry(link).or_insert(capacity);
        }
        state.holders.retain(|link, _| directory.link(*link).is_some());
        state.granted.retain(|link, _| exists(*link));
        state.assignments.retain(|link, _| directory.link(*link).is_some());
        for (id, link) in directory.links().filter(|(id, link)| before.link(*id) != Some(link)) {
            let configured =
                Capacity::new(link.initial, link.ceiling, link.reserve_permille, config.tuning());
            state
                .capacities
                .entry(id)
                .or_insert_with(|| configured.clone())
                .reconfigure(configured);
            if link.from == self.local.site {
                state.holders.entry(id).or_insert_with(|| Holder::new(now, id, config));
            }
        }
        for (link, issuer) in state.issuers.iter_mut() {
            if self.cluster.stewards().has_successors(*link) {
                *issuer = issuer.clone().among_successors();
            }
        }
        self.update_issuers();
    }
}
