//! Hosts join and are removed, and each learns of that only from a host that it reaches.

use super::super::{
    actions::require,
    checks::Mark,
    host::{HostVm, Name},
    world::World,
};

impl World {
    pub(super) fn spread_members(&mut self) {
        for host in self.names() {
            for other in self.others(host) {
                let (own, theirs) = (&self[host].member, &self[other].member);
                let has_news = !theirs.joined.is_subset(&own.joined)
                    || !theirs.removed.is_subset(&own.removed);
                if has_news && self.talks_to(host, other) {
                    let (joined, removed) = (theirs.joined.clone(), theirs.removed.clone());
                    self[host].member.joined.extend(joined);
                    self[host].member.removed.extend(removed);
                    self.reconfigure(host);
                }
            }
        }
    }

    pub(super) fn talks_to(&self, host: Name, other: Name) -> bool {
        self.reaches(host, other) && self[host].daemon.is_some() && self[other].daemon.is_some()
    }

    fn reconfigure(&mut self, host: Name) {
        let (now, directory) = (self.clock(host), self.directory(host));
        self.call(host, |node| {
            node.reconfigure(now, directory, Vec::new()).expect("it lists itself")
        });
        self.note_change();
    }

    fn inviter(&self, host: Name) -> Option<Name> {
        self.members().find(|it| {
            *it != host && self[*it].daemon.is_some() && self.network.connects(host, *it)
        })
    }

    /// Joining needs a member that answers.
    pub(super) fn join(&mut self, host: Name) -> Option<()> {
        require(self[host].member.is_outside && self.strict.as_ref()?.converts)?;
        let inviter = self.inviter(host)?;
        self[inviter].member.joined.insert(host);
        self.reconfigure(inviter);
        self.install(host, inviter);
        self.audit.mark(Mark::Joined);
        Some(())
    }

    fn install(&mut self, host: Name, inviter: Name) {
        let (joined, removed) =
            (self[inviter].member.joined.clone(), self[inviter].member.removed.clone());
        let one = &mut self[host].member;
        one.is_outside = false;
        one.joined.extend(joined);
        one.removed.extend(removed);
        self.boot(host);
    }

    /// A host that is off boots with empty disks, and joins again.
    pub(super) fn wipe(&mut self, host: Name) -> Option<()> {
        require(!self[host].has_power && self.members().any(|it| it == host))?;
        let inviter = self.inviter(host).filter(|it| self[*it].asks(|node| node.has_permits()))?;
        require(self[inviter].member.joined.contains(&host))?;
        let wiped = self[host].wipe();
        // What the host had acknowledged no longer matters, and its successor is asked anew.
        self[host].member.joined.clone_from(&wiped.member.joined);
        wiped.vms.all().for_each(|(vm, it)| self.with_vm(vm, |world| world.note_wiped(host, it)));
        self.wipe_leases(host);
        self.install(host, inviter);
        Some(())
    }

    fn note_wiped(&mut self, host: Name, wiped: &HostVm) {
        if self.rules().vm.newest.is_subset(&wiped.disk) {
            self.rules().vm.newest.clear();
        }
        // A source has given its disk up before the destination was wiped, and may still be deleting it.
        let is_given_up = |write: &u32| {
            self.names().all(|it| {
                let one = &self[it];
                !one.disk.contains(write)
                    || one.has_departed
                    || self.strict.as_ref().is_some_and(|s| s.spec.is_superseded(it))
            })
        };
        let writes = (&wiped.disk | &wiped.kept).into_iter().filter(is_given_up).collect();
        self.audit.note_wipe(writes);
        self.rules().spec.destroy(host);
    }

    /// `lifeboat remove` of a host that is off.
    pub(super) fn expel(&mut self, host: Name) -> Option<()> {
        require(!self[host].has_power && self.members().any(|it| it == host))?;
        require(self.names().all(|it| !self[it].is_removed))?;
        self.remove_member(host)
    }

    /// A removal is lost with the only host that knew of it. `status` then lists the host again.
    pub(super) fn repeat_lost_removal(&mut self) {
        let is_listed =
            |host: &Name| self.members().all(|it| !self[it].member.removed.contains(host));
        if let Some(host) = self.names().filter(is_listed).find(|it| self[*it].is_removed) {
            self.remove_member(host);
        }
    }

    fn remove_member(&mut self, host: Name) -> Option<()> {
        let at = self
            .members()
            .find(|it| self[*it].daemon.is_some() && self[*it].member.joined.contains(&host))?;
        self[host].is_removed = true;
        self[at].member.removed.insert(host);
        self.reconfigure(at);
        self.audit.mark(Mark::Removed);
        Some(())
    }
}
