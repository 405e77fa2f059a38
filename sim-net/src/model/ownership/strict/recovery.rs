//! Runs the shipped [`Recovery`] beside each node, and executes its jobs one at a time, so that a fault can strike after
//! any of them.

use lifeboat_protocol::{Instant, VmId, ownership::Facts, vm::Copy};
use lifeboat_recovery::{
    Event as Input, Failure, Guarded, Job, JobId, ListedVm, Marks, Outcome, Output, Recovery,
    Request, RequestId, Value,
};

use super::super::{
    checks::Mark,
    host::{HostVm, Name},
    vms::name_of,
    world::{Event, World},
};

/// What ends with the daemon.
#[derive(Debug, Clone, Hash)]
pub(in super::super) struct Driver {
    pub(in super::super) core: Recovery,
    /// Each with the time before which it does not end.
    jobs: Vec<(JobId, Job, Instant)>,
    requests: u64,
    /// The marks when the core was last told of a change.
    marks: Marks,
    /// The marks before the fences were last published.
    earlier_marks: Option<Marks>,
}

impl World {
    pub(in super::super) fn start_recovery(&mut self, host: Name) {
        let core = Recovery::new(self.clock(host), Facts::default());
        let (jobs, marks) = Default::default();
        self[host].member.driver = self.strict.is_some().then_some(Driver {
            core,
            jobs,
            requests: 0,
            marks,
            earlier_marks: None,
        });
    }

    pub(in super::super) fn report_strict_facts(&mut self, host: Name) {
        let (now, one, options) = (self.clock(host), &self[host], self.options());
        let converts =
            self.strict.as_ref().is_some_and(|it| it.converts || it.upgraded.contains(&host));
        let known = (one.boot, one.is_removed, converts, options.has_manager && host.site() == "a");
        self.call_both(host, |node, driver| {
            driver?.core.change_facts(now, node, |facts| {
                (facts.boot, facts.is_removed, facts.converts, facts.trusts_site_fencing) = known;
                facts.is_traced = true;
            });
            Some(())
        });
    }

    pub(super) fn request(&mut self, host: Name, request: Request) -> Option<RequestId> {
        let driver = self[host].member.driver.as_mut()?;
        driver.requests += 1;
        let id = RequestId(driver.requests);
        self.post(host, Event::Drive);
        self.call_core(host, Input::Request(id, request)).map(|()| id)
    }

    fn call_core(&mut self, host: Name, input: Input) -> Option<()> {
        let now = self.clock(host);
        self.call_both(host, |node, driver| driver.map(|it| it.core.handle(now, node, input)))?
    }

    /// Returns whether something has happened.
    pub(in super::super) fn drive_recovery(&mut self, host: Name) -> bool {
        self.call_core(host, Input::News);
        self.take_outputs(host) || self.run_job(host)
    }

    /// The kernel reports a change only with the next tick, so that hosts can exchange messages before it.
    pub(super) fn watch_marks(&mut self, host: Name) {
        let (marks, is_hung) = (self.marks(host), self.is_hung(host));
        let Some(driver) = self[host].member.driver.as_mut().filter(|_| !is_hung) else { return };
        if std::mem::replace(&mut driver.marks, marks.clone()) != marks {
            self.call_core(host, Input::MarksChanged);
        }
    }

    fn take_outputs(&mut self, host: Name) -> bool {
        let mut has_acted = false;
        while let Some(output) =
            self[host].member.driver.as_mut().and_then(|it| it.core.poll_output())
        {
            match output {
                Output::Job(id, job) => {
                    has_acted |= !only_reads(&job);
                    let ends_at = self.now + self.duration_of(host, &job);
                    let marks = matches!(job, Job::PublishFences(_)).then(|| self.marks(host));
                    let driver = self[host].member.driver.as_mut().expect("it runs");
                    driver.earlier_marks = marks.or(driver.earlier_marks.take());
                    driver.jobs.push((id, job, ends_at));
                    self.post(host, Event::Drive);
                }
                Output::Cancel(id) => {
                    self[host]
                        .member
                        .driver
                        .as_mut()
                        .expect("it runs")
                        .jobs
                        .retain(|it| it.0 != id);
                    self.call_core(
                        host,
                        Input::Done(id, Err(Failure::refused("it was cancelled"))),
                    );
                }
                Output::Answer(id, outcome) => {
                    has_acted = true;
                    self.for_each_vm(|world| world.take_answer(host, id, outcome.clone()));
                }
                Output::Notice(notice) => self.log(|_| format!("  {host:?} logs: {}", notice.text)),
                Output::FactsChanged => self.post(host, Event::Drive),
            }
        }
        has_acted
    }

    /// A job that only reads is no step.
    fn run_job(&mut self, host: Name) -> bool {
        let now = self.now;
        let Some(Driver { jobs, .. }) = &mut self[host].member.driver else { return false };
        let Some(next) = jobs.iter().position(|(.., ends_at)| *ends_at <= now) else {
            if !jobs.is_empty() {
                self.note_change();
            }
            return false;
        };
        let (id, job, _) = jobs.remove(next);
        let is_step = !only_reads(&job);
        let outcome =
            self.with_vm(vm_of(&job).unwrap_or(self.vm()), |it| it.execute_job(host, job));
        self.call_core(host, Input::Done(id, outcome));
        self.post(host, Event::Drive);
        is_step
    }

    pub(super) fn has_job(&self, host: Name) -> bool {
        self[host].member.driver.iter().flat_map(|it| &it.jobs).any(|(_, job, _)| !only_reads(job))
    }

    fn marks(&self, host: Name) -> Marks {
        let (one, mut marks) = (&self[host], Marks::default());
        marks.starting.extend(one.vms.those(|it| it.strict.has_start_mark));
        marks.wanted.extend(one.vms.those(|it| it.gate.is_wanted));
        marks
    }

    fn execute_job(&mut self, host: Name, job: Job) -> Outcome {
        match job {
            Job::PublishFences(mut fences) => self.for_each_vm(|world| {
                let fence = fences.remove(&world.vm()).map(|(_, it)| it);
                if world[host].gate.published.as_ref() != Some(&fence) {
                    world.log(|_| format!("  {host:?} publishes the fence {fence:?}"));
                }
                world[host].gate.published = Some(fence);
            }),
            Job::ListMarks => {
                let earlier =
                    self[host].member.driver.as_mut().and_then(|it| it.earlier_marks.take());
                let earlier = earlier.filter(|_| self.options().lists_marks_first);
                return Ok(earlier.unwrap_or_else(|| self.marks(host)).into());
            }
            Job::StoreGuarded(mut guarded) => {
                for (vm, one) in self[host].vms.all_mut() {
                    let own = guarded.remove(&vm);
                    // The name comes from the record.
                    let has_record = |it: &Guarded| it.needs_permit && it.name == name_of(vm);
                    one.strict.gate_has_record = own.as_ref().is_some_and(has_record);
                    (one.gate.is_guarded, one.gate.probe) =
                        (own.is_some(), own.and_then(|it| it.probe));
                }
            }
            Job::ForgetWanted(_) => self[host].gate.is_wanted = false,
            Job::ForgetReleased(_) | Job::PrepareRollback(_) => {}
            Job::ListVms => {
                return Ok(Vec::from_iter(self[host].vms.all().filter_map(listed)).into());
            }
            Job::Start(_) => {
                self.audit.mark(Mark::Replayed);
                let can_boot = self[host].is_shut_off() && !self[host].refuses_boots;
                if !can_boot || !self.start_through_hook(host) {
                    return Err(Failure::refused("libvirt has not started it"));
                }
            }
            Job::Stop(_) if self[host].is_active() => {
                self.check_ordered_stop(host);
                self.set_domain(host, Some(Copy::ShutOff));
            }
            Job::Stop(_) => {}
            Job::PassOnProtection(_) => return Ok(true.into()),
            Job::Retire(_) if self[host].is_active() => return Err(Failure::refused("it runs")),
            Job::Retire(_) => {
                self.retire(host);
                return Ok(Value::Text(None));
            }
            Job::CompareDisks { owner, .. } => {
                return Ok(self.compare_disks(host, Name::parse(&owner)).into());
            }
        }
        Ok(Value::None)
    }
}

fn listed((id, one): (VmId, &HostVm)) -> Option<ListedVm> {
    let domain = one.domain.filter(|it| !matches!(it, Copy::Incoming | Copy::MovedAway))?;
    let is_shut_off = domain == Copy::ShutOff;
    Some(ListedVm { id, name: name_of(id).into(), priority: 0, is_shut_off, is_migrating: false })
}

fn vm_of(job: &Job) -> Option<VmId> {
    match job {
        Job::ForgetWanted(vm)
        | Job::Start(vm)
        | Job::Stop(vm)
        | Job::Retire(vm)
        | Job::CompareDisks { vm, .. } => Some(*vm),
        _ => None,
    }
}

fn only_reads(job: &Job) -> bool {
    matches!(job, Job::ListMarks | Job::ListVms)
}
