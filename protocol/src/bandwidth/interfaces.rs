//! What is left of a host's interface for one link while others use it.
//!
//! A link's order accounts for the load of its own VMs at both ends. But two sites that drain into one have a link
//! each, and both links' traffic passes the same interfaces. And in a site with two outgoing links, one host may send
//! over both while another is idle.

use crate::{
    ids::{LinkId, NodeId},
    message::{HeadVm, Stage},
    order::Contender,
    sorted::Map,
    units::BytesPerSec,
};

/// The traffic of other links through each host's interface, bytes per second.
#[derive(Debug, Default)]
pub(super) struct TakenByOthers {
    out: Map<NodeId, u64>,
    inward: Map<NodeId, u64>,
}

impl TakenByOthers {
    /// `heads`: the VMs in each host's queue report.
    pub(super) fn of<'a>(link: LinkId, heads: impl Iterator<Item = (NodeId, &'a HeadVm)>) -> Self {
        let mut taken = Self::default();
        for (source, vm) in heads.filter(|(_, vm)| vm.link != link && vm.stage == Stage::Moving) {
            let ends = [(&mut taken.out, Some(source)), (&mut taken.inward, vm.to)];
            for (rates, node) in ends.into_iter().filter_map(|(rates, end)| Some((rates, end?))) {
                let rate = rates.entry(node).or_default();
                *rate = rate.saturating_add(vm.rate.0);
            }
        }
        taken
    }

    /// Limits each VM to what other links leave of the interfaces at both ends, but not below its floor, which it needs
    /// to start. This applies only to the bandwidth allocation: a host does not count as slow for using two links.
    pub(super) fn share(&self, order: &mut [Contender]) {
        for one in order.iter_mut() {
            let inward = one.vm.to.and_then(|to| self.inward.get(&to));
            let out = self.out.get(&one.source);
            let ends = [(&mut one.source_nic, out), (&mut one.destination_nic, inward)];
            for (interface, taken) in ends {
                if let Some(left) = left(*interface, taken) {
                    *interface = left.max(one.vm.floor);
                    one.vm.most = interface.limited_by([one.vm.most]);
                }
            }
        }
    }
}

/// What other links leave of an interface of known speed. It is at least half, since streams share the interface
/// whichever link they use.
fn left(interface: BytesPerSec, taken: Option<&u64>) -> Option<BytesPerSec> {
    let taken = taken.filter(|_| interface.0 > 0)?;
    Some(BytesPerSec(interface.0.saturating_sub(*taken).max(interface.0 / 2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_leave_what_they_do_not_use_and_half_at_least() {
        let left = |taken: u64| left(BytesPerSec(100), Some(&taken)).map(|rate| rate.0);
        assert_eq!([left(0), left(30), left(90), left(200)], [100, 70, 50, 50].map(Some));
        assert_eq!(super::left(BytesPerSec(0), Some(&30)), None, "nobody knows what it carries");
        assert_eq!(super::left(BytesPerSec(100), None), None);
    }
}
