//! Stops and undefines the instances on this host that another host's has replaced, one at a time.

use alloc::{collections::BTreeSet, string::String, vec::Vec};
use core::{mem, time::Duration};

use lifeboat_protocol::{Instant, VmId, codes::Code, output::NoticeKind, ownership::Duty};

use crate::{Failure, Job, JobId, context::Context};

/// The shortest time between two rounds, and that after a failure.
const GAP: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Duties {
    is_due: bool,
    next_round_at: Instant,
    /// What the present round has yet to do. `None` between rounds.
    queue: Option<Vec<(VmId, Duty)>>,
    /// With the VM's name.
    running: Option<(VmId, String, Stage, JobId)>,
    failures: BTreeSet<String>,
    logged: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Hash)]
enum Stage {
    Stopping,
    /// Undefining a VM ends its protection, so this comes first.
    PassingOnProtection,
    Retiring,
}

impl Duties {
    pub(crate) fn note_news(&mut self) {
        self.is_due = true;
    }

    pub(crate) fn advance(&mut self, cx: &mut Context) {
        while self.step(cx).is_some() {}
    }

    fn step(&mut self, cx: &mut Context) -> Option<()> {
        if let Some((vm, name, stage, job)) = self.running.clone() {
            let next = finish(cx, vm, &name, stage, job)?.unwrap_or_else(|why| {
                self.failures.insert(Code::VmFenced.tag(format_args!(
                    "cannot remove the outdated instance of {name} ({}); retrying",
                    why.text
                )));
                None
            });
            self.running = next.map(|(stage, job)| (vm, name, stage, job));
        } else if let Some((vm, duty)) = self.queue.as_mut().and_then(Vec::pop) {
            // An earlier duty may have taken minutes.
            let is_due = cx.node.duties(cx.now).contains(&(vm, duty));
            self.running = cx.node.owner_view(vm).filter(|_| is_due).map(|view| match duty {
                Duty::Stop => (vm, view.name, Stage::Stopping, cx.run(Job::Stop(vm))),
                _ => (vm, view.name, Stage::PassingOnProtection, cx.run(Job::PassOnProtection(vm))),
            });
        } else if self.queue.take().is_some() {
            self.next_round_at = cx.now + if self.failures.is_empty() { GAP } else { RETRY };
            cx.notify_new(NoticeKind::Failed, &mut self.logged, mem::take(&mut self.failures));
        } else {
            self.is_due.then(|| cx.reached(self.next_round_at))??;
            let duties = cx.node.duties(cx.now);
            (self.is_due, self.queue) = (!duties.is_empty(), Some(duties));
        }
        Some(())
    }
}

/// Returns the duty's next job, if it has one.
fn finish(
    cx: &mut Context,
    vm: VmId,
    name: &str,
    stage: Stage,
    job: JobId,
) -> Option<Result<Option<(Stage, JobId)>, Failure>> {
    match stage {
        Stage::Stopping => ok!(cx.result::<()>(job)?),
        Stage::PassingOnProtection => {
            let is_passed_on: bool = ok!(cx.result(job)?);
            return Some(Ok(is_passed_on.then(|| (Stage::Retiring, cx.run(Job::Retire(vm))))));
        }
        Stage::Retiring => {
            if let Some(saved) = ok!(cx.result::<Option<String>>(job)?) {
                let text = Code::VmFenced.tag(format_args!(
                    "another host has taken over {name}, which is now undefined here; its disks are kept, and \
                     {saved} names them"
                ));
                cx.notify(NoticeKind::Vm, None, text);
            }
            cx.node.retired(cx.now, vm);
        }
    }
    Some(Ok(None))
}
