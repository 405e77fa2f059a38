//! Polls hosts through the arbiter, when a boot has ended the permit of an opted-in VM and only a link is down.
//!
//! These are the ordinary messages of a [poll](super::polls), which is safe on any route.

use alloc::{collections::BTreeMap, vec::Vec};
use core::ops::Deref;

use super::{
    Permits, State,
    frame::{self, Frame, Question},
    rules::Asks,
};
use crate::{effects::Effects, ids::NodeId, leases::Messages, time::Instant};

impl State {
    pub(crate) fn has_relayed_answers(&self) -> bool {
        !self.relayed_answers.is_empty()
    }
}

impl<S: Deref<Target = State>> Permits<'_, S> {
    /// What the arbiter is to pass on.
    pub(crate) fn relayed(&self, now: Instant) -> Messages {
        let mut questions = BTreeMap::<NodeId, Vec<Question>>::new();
        for &vm in self.leases.settings().vms.keys() {
            let poll = self.stored(vm).and_then(|it| it.rules.poll());
            let waits =
                poll.filter(|it| it.asks == Asks::Seats).into_iter().flat_map(|it| &it.waits);
            for &host in waits.filter(|it| **it != self.local.me && !self.is_up(now, **it)) {
                questions.entry(host).or_default().extend(self.question(vm, host));
            }
        }
        let mut all = self.state.relayed_answers.clone();
        for (host, questions) in questions {
            let frames = frame::pages(questions).map(|it| frame::encode(&Frame::Questions(it)));
            all.entry(host).or_default().extend(frames);
        }
        if self.is_durable() { all } else { Messages::new() }
    }
}

impl Permits<'_, &mut State> {
    /// Takes what the arbiter has from other hosts. Each repeats its questions until they are answered.
    pub(crate) fn take_relayed(&mut self, now: Instant, all: &Messages, fx: &mut Effects) {
        self.state.relayed_answers.clear();
        for (&from, bytes) in
            all.iter().flat_map(|(from, all)| all.iter().map(move |it| (from, it)))
        {
            match frame::decode(bytes) {
                _ if !self.is_enabled() || !self.is_member(from) => {}
                Ok(Frame::Questions(questions)) => {
                    let answers = self.answer(now, from, questions, fx);
                    let own = self.state.relayed_answers.entry(from).or_default();
                    own.extend(answers.iter().map(frame::encode));
                }
                Ok(Frame::Answers(author, answers)) => {
                    self.take_answers(from, &author, answers, fx)
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
}
