//! The requests that carry out a stored step. The same step and confirmations give the same bytes, so that a signature
//! can be made in advance.

use std::collections::BTreeSet;

use lifeboat_protocol::{NodeId, ownership::RecoveryOrder};

use super::super::operations::record::{Confirmed, Entry, Inputs, Recovery, Step};
use crate::drivers::{
    hypervisor::convert,
    requests::{Operator, signed::Signatures},
    standby::{Request, wrapped},
};

pub(super) struct Orders<'a> {
    pub(super) entry: &'a Entry,
    pub(super) step: &'a Step,
    pub(super) confirmed: &'a Confirmed,
    pub(super) inputs: &'a Inputs,
}

impl Orders<'_> {
    fn order(&self) -> RecoveryOrder {
        let ids = |hosts: &BTreeSet<String>| hosts.iter().map(|host| NodeId::of(host)).collect();
        let (info, step) = (&self.entry.info, self.step);
        let mut order = RecoveryOrder::new(convert::vm_id(step.vm), &info.name, &info.from);
        (order.lost, order.without) = (ids(&self.confirmed.lost), ids(&self.confirmed.without));
        (order.is_not_held, order.boots) = (step.is_not_held, step.boots);
        order.data_age_ms = step.data_age_ms;
        order
    }

    pub(super) fn may_recover(&self) -> Request {
        Request::MayRecover { vm: self.step.vm }
    }

    pub(super) fn give_up(&self) -> Request {
        Request::GiveUpOf { order: self.order(), epoch: self.step.epoch }
    }

    /// `later_ms`: the time since the plan.
    pub(super) fn take_over(&self, later_ms: u64, is_unattended: bool) -> Request {
        let mut order = self.order();
        order.data_age_ms = order.data_age_ms.map(|age| age.saturating_add(later_ms));
        let kept = self.inputs.definitions.get(&self.step.vm).cloned().map(Box::new);
        match self.step.at_ms {
            _ if is_unattended => Request::TakeOverUnattended { order, kept },
            Some(at_ms) => Request::TakeOverAt { order, kept, at_ms },
            None => Request::TakeOver { order, kept },
        }
    }
}

/// Signs what the host `me` will ask if the plan holds.
pub(super) fn sign(recovery: &Recovery, inputs: &Inputs, key: &Operator, me: &str) -> Signatures {
    let mut signatures = Signatures::default();
    for entry in &recovery.vms {
        let Some(step) = &entry.step else { continue };
        let orders = Orders { entry, step, confirmed: &recovery.confirmed, inputs };
        let mut sign = |host, request| signatures.add(key, &wrapped(request), me, host);
        sign(&step.target, orders.take_over(0, recovery.is_unattended));
        if step.replaces {
            sign(&step.target, orders.may_recover());
            sign(&entry.info.from, orders.give_up());
        }
    }
    signatures
}
