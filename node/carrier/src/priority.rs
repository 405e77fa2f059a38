//! A thread for control traffic, so that heartbeats and leases wait neither for bulk work nor for guests.

use std::{io, sync::mpsc, thread};

use rustix::process::{getpriority_process, setpriority_process};
use tokio::{runtime, sync::oneshot, task::JoinHandle};
use tracing::debug;

/// This gives nine times the CPU share of the process's other threads.
const NICE_STEP: i32 = -10;

/// Runs tasks apart from the caller's runtime. Dropping it ends them.
#[derive(Debug)]
pub struct PriorityThread {
    runtime: runtime::Handle,
    _running: oneshot::Sender<()>,
}

impl PriorityThread {
    /// Starts the thread. Its priority is raised if the process may do that now.
    ///
    /// # Errors
    /// If the process is out of threads or file descriptors.
    pub fn start(name: &str) -> io::Result<Self> {
        let ((ready, started), (running, dropped)) = (mpsc::channel(), oneshot::channel());
        thread::Builder::new().name(name.into()).spawn(move || {
            // On Linux these calls concern the calling thread alone.
            let raised = getpriority_process(None)
                .and_then(|nice| setpriority_process(None, nice + NICE_STEP));
            if let Err(error) = raised {
                debug!(%error, "control traffic keeps the normal CPU priority");
            }
            match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = ready.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(dropped);
                }
                Err(error) => drop(ready.send(Err(error))),
            }
        })?;
        Ok(Self { runtime: started.recv().map_err(io::Error::other)??, _running: running })
    }

    /// Runs a task on the thread, as well as the tasks that it spawns.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_that_thread_is_raised_and_only_with_permission() {
        let nice = || getpriority_process(None).unwrap();
        let (before, raised) = (nice(), (nice() + NICE_STEP).max(-20));
        let may = thread::spawn(move || setpriority_process(None, raised).is_ok()).join().unwrap();
        let thread = PriorityThread::start("test").unwrap();
        assert_eq!(
            thread.spawn(async move { nice() }).await.unwrap(),
            if may { raised } else { before }
        );
        assert_eq!(nice(), before);
    }
}
