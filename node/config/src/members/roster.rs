//! Computes who is a member from the file's entries and a set of changes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Address, Change, Hash, Key, Member, Stored};

/// Why a host is no member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exclusion {
    Removed,
    /// Its join was signed by a key that is revoked, and the removal does not list the join.
    InviterRemoved,
    /// An earlier member has its name or address.
    Clash {
        with: Key,
        what: String,
    },
}

#[derive(Debug, Clone, Default)]
pub struct Roster {
    /// The file's entries in their order, then the joined hosts, oldest first.
    members: Vec<Member>,
    former: BTreeMap<Key, (Member, Exclusion)>,
    /// Indices into `members`.
    keys: BTreeMap<Key, usize>,
    /// By the name of a host or site, in lower case.
    names: BTreeMap<String, usize>,
    addresses: BTreeMap<Address, usize>,
}

impl Roster {
    /// `listed` are the entries of the file of the host `me`.
    pub(crate) fn new(listed: &[Member], me: Key, stored: &Stored) -> Self {
        let joined = stored.changes.joined();
        // `join` writes a host's own entry into its file, but its membership rests on the join.
        let is_static = |member: &&Member| member.peer != me || !joined.contains(&me);
        let roots = listed.iter().filter(is_static).map(|member| member.peer);
        let roots: BTreeSet<Key> = roots.chain(stored.anchors.iter().copied()).collect();

        let mut roster = Self::default();
        let mut kept: BTreeMap<Key, Vec<&BTreeSet<Hash>>> = BTreeMap::new();
        let mut joins = Vec::new();
        for (id, change) in traceable(stored, &roots, &joined, |_, _| true) {
            let member = &change.member;
            match &change.action {
                Action::Join => joins.push((id, change)),
                Action::Remove { keeps } => {
                    kept.entry(member.peer).or_default().push(keeps);
                    roster.former.insert(member.peer, (member.clone(), Exclusion::Removed));
                }
            }
        }
        let valid = traceable(stored, &roots, &joined, |id, change| {
            kept.get(&change.by).is_none_or(|lists| lists.iter().all(|keeps| keeps.contains(id)))
        });
        for member in listed.iter().filter(is_static) {
            if !kept.contains_key(&member.peer) {
                roster.add(member.clone());
            }
        }
        let own = listed.iter().find(|member| member.peer == me);
        joins.sort_by_key(|(id, change)| (!valid.contains_key(id), change.unix_ms, *id));
        for (id, change) in joins {
            let member = own.filter(|_| change.member.peer == me).unwrap_or(&change.member);
            if roster.member(member.peer).is_some() || roster.former(member.peer).is_some() {
                continue;
            }
            let invalid = (!valid.contains_key(id)).then_some(Exclusion::InviterRemoved);
            match invalid.or_else(|| roster.clash(member)) {
                Some(why) => drop(roster.former.insert(member.peer, (member.clone(), why))),
                None => roster.add(member.clone()),
            }
        }
        if let Some(own) = own.filter(|_| roster.former(me).is_none())
            && roster.member(me).is_none()
        {
            // Its join cannot be traced to the file, which has the last word then.
            match roster.clash(own) {
                Some(why) => drop(roster.former.insert(me, (own.clone(), why))),
                None => roster.add(own.clone()),
            }
        }
        roster
    }

    fn add(&mut self, member: Member) {
        let index = self.members.len();
        self.keys.insert(member.peer, index);
        for name in [&member.name, &member.site] {
            self.names.entry(name.to_ascii_lowercase()).or_insert(index);
        }
        self.addresses.extend(member.addresses.iter().map(|address| (address.clone(), index)));
        self.members.push(member);
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn member(&self, key: Key) -> Option<&Member> {
        self.keys.get(&key).map(|index| &self.members[*index])
    }

    pub fn former(&self, key: Key) -> Option<&(Member, Exclusion)> {
        self.former.get(&key)
    }

    pub fn all_former(&self) -> impl Iterator<Item = &(Member, Exclusion)> + Clone {
        self.former.values()
    }

    /// Why a new host cannot be added beside the members, if it cannot.
    pub fn clash(&self, new: &Member) -> Option<Exclusion> {
        let named = |name: &str| Some(&self.members[*self.names.get(&name.to_ascii_lowercase())?]);
        let clash = |other: &Member, what| Some(Exclusion::Clash { with: other.peer, what });
        let bearer = |other: &Member, name: &str| match other.name.eq_ignore_ascii_case(name) {
            true => format!("host {}", other.name),
            false => format!("site {}", other.site),
        };
        if let Some(other) = named(&new.name) {
            let what = format!("the name {} is taken by {}", new.name, bearer(other, &new.name));
            return clash(other, what);
        }
        if let Some(other) = named(&new.site).filter(|other| other.site != new.site) {
            let mut what =
                format!("the site {} clashes with {}", new.site, bearer(other, &new.site));
            if other.site.eq_ignore_ascii_case(&new.site) {
                what += &format!(" (to join that site, use --site {})", other.site);
            }
            return clash(other, what);
        }
        new.addresses.iter().find_map(|address| {
            let other = &self.members[*self.addresses.get(address)?];
            clash(other, format!("the address {address} is taken by host {}", other.name))
        })
    }
}

/// The changes whose signers can be traced to `roots` through changes that `count`.
fn traceable<'a>(
    stored: &'a Stored,
    roots: &BTreeSet<Key>,
    joined: &BTreeSet<Key>,
    counts: impl Fn(&Hash, &Change) -> bool,
) -> BTreeMap<&'a Hash, &'a Change> {
    let mut by_signer: BTreeMap<Key, Vec<(&Hash, &Change)>> = BTreeMap::new();
    for (id, change) in stored.changes.iter().filter(|(id, change)| counts(id, change)) {
        by_signer.entry(change.by).or_default().push((id, change));
    }
    let mut signers: Vec<Key> = by_signer.keys().copied().filter(|by| roots.contains(by)).collect();
    let mut found = BTreeMap::new();
    while let Some(signer) = signers.pop() {
        for (id, change) in by_signer.remove(&signer).unwrap_or_default() {
            // A removal proves that a static host was a member, also after its entry is deleted.
            if change.action == Action::Join || !joined.contains(&change.member.peer) {
                signers.push(change.member.peer);
            }
            found.insert(id, change);
        }
    }
    found
}
