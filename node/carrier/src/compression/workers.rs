//! The threads that compress single blocks for all migrations, first come, first served.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

use super::free_cores::FreeCores;

type Job = Box<dyn FnOnce() + Send>;

/// It has no thread while there is no work.
#[derive(Clone, Default)]
pub(crate) struct Workers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    running: usize,
    free: FreeCores,
}

impl Workers {
    /// How many jobs may run at a time now.
    pub(super) fn threads(&self) -> usize {
        self.state().free.threads()
    }

    pub(super) fn submit(&self, job: impl FnOnce() + Send + 'static) {
        let state = &mut *self.state();
        state.free.update(state.running);
        state.jobs.push_back(Box::new(job));
        if state.running < state.free.threads() {
            state.running += 1;
            let workers = self.clone();
            tokio::task::spawn_blocking(move || {
                while let Some(job) = workers.next_job() {
                    job();
                }
            });
        }
    }

    /// `None` ends the calling worker.
    fn next_job(&self) -> Option<Job> {
        let mut state = self.state();
        let job = if state.running > state.free.threads() { None } else { state.jobs.pop_front() };
        state.running -= usize::from(job.is_none());
        job
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics under this lock")
    }
}
