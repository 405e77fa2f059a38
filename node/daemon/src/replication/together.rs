//! Lets the rounds of a group take their recovery points at one instant.
//!
//! They meet twice at the first of their hosts: when they are ready, and when their guests are paused. Only a round
//! that is answered during its pause gets the instant, so points with the same instant are always consistent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_hypervisor::{VmId, points::Barrier};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use crate::drivers::{
    decider::Decider,
    hypervisor::convert,
    lock,
    requests::Client,
    standby::{ANSWER_WITHIN, MeetingStep as Step, Request, ask, files},
};

/// Each has a request open at one host, which serves 16 of a peer at once.
pub(crate) const MOST_MEMBERS: usize = 12;
/// A member ignores an invitation during a round, which may be one that does not come to this meeting.
const INVITES_EVERY: Duration = Duration::from_secs(2);

fn patience(step: Step) -> Duration {
    Duration::from_secs(if step == Step::Ready { 20 } else { 1 })
}

type Present = BTreeMap<VmId, oneshot::Sender<u64>>;

/// The meetings that this host holds.
#[derive(Default)]
pub(super) struct Meetings(Mutex<BTreeMap<(BTreeSet<VmId>, Step), Present>>);

impl Meetings {
    /// Returns the Unix time at which the last member came, if it did in time.
    pub(super) async fn attend(
        &self,
        vm: VmId,
        members: BTreeSet<VmId>,
        step: Step,
    ) -> Option<u64> {
        let (tell, told) = oneshot::channel();
        {
            let mut all = lock(&self.0);
            all.values_mut().for_each(|present| present.retain(|_, it| !it.is_closed()));
            all.retain(|_, present| !present.is_empty());
            let present = all.entry((members.clone(), step)).or_default();
            present.insert(vm, tell);
            if present.keys().eq(&members) {
                let now_ms = files::now_ms();
                std::mem::take(present).into_values().for_each(|it| _ = it.send(now_ms));
            }
        }
        timeout(patience(step), told).await.ok()?.ok()
    }
}

/// The driver's end of a round's meetings.
struct Attendee(mpsc::UnboundedSender<oneshot::Sender<u64>>);

impl Attendee {
    fn meet(&self) -> Option<u64> {
        let (tell, told) = oneshot::channel();
        self.0.send(tell).ok()?;
        told.blocking_recv().ok()
    }
}

impl Barrier for Attendee {
    fn all_ready(&self) -> bool {
        self.meet().is_some()
    }

    fn all_paused(&self) -> Option<u64> {
        self.meet()
    }
}

/// The barrier of one round, and what serves it and gives the instant. `invites` makes the others' rounds due.
pub(super) fn barrier<'a>(
    client: &'a Client,
    decider: &'a Decider,
    vm: VmId,
    group: BTreeSet<VmId>,
    invites: bool,
) -> (Box<dyn Barrier>, impl Future<Output = Option<u64>> + 'a) {
    let (sender, mut arrivals) = mpsc::unbounded_channel::<oneshot::Sender<u64>>();
    let serve = async move {
        let listed = decider.read(|node, now| node.vms_view(now)).await.into_iter();
        let listed = listed
            .map(|it| (convert::hypervisor_id(it.vm.vm.id), it.host))
            .filter(|(id, _)| group.contains(id));
        let listed = Vec::from_iter(listed);
        let join = |(vm, host): (VmId, String)| {
            let request = Request::Join { vm, group: group.clone(), invites };
            async move {
                Some(
                    ask::<bool>(client, &host, request, ANSWER_WITHIN)
                        .await
                        .ok()?
                        .then_some((vm, host)),
                )
            }
        };
        let invite = || join_all(listed.clone().into_iter().map(join));
        let answers: Vec<_> = invite().await.into_iter().collect::<Option<_>>()?;
        let (members, hosts): (BTreeSet<VmId>, BTreeSet<String>) =
            answers.into_iter().flatten().unzip();
        let mut instant_ms = None;
        for step in [Step::Ready, Step::Paused] {
            let (tell, request) =
                (arrivals.recv().await?, Request::Meet { vm, members: members.clone(), step });
            let remind = async {
                loop {
                    sleep(INVITES_EVERY).await;
                    invite().await;
                }
            };
            instant_ms = tokio::select! {
                answer = ask(client, hosts.first()?, request, patience(step)) => answer.ok()?,
                never = remind, if invites && step == Step::Ready => never,
            };
            tell.send(instant_ms?).ok()?;
        }
        instant_ms
    };
    (Box::new(Attendee(sender)), serve)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_member_that_has_left_does_not_complete_a_meeting() {
        let (meetings, vms) = (Meetings::default(), [VmId([1; 16]), VmId([2; 16])]);
        let attend = |index: usize| meetings.attend(vms[index], vms.into(), Step::Paused);
        assert_eq!((attend(0).await, attend(1).await), (None, None));
        let (one, other) = tokio::join!(attend(0), attend(1));
        assert!(one.is_some() && one == other);
    }
}
