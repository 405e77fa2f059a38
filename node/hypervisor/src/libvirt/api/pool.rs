//! Blocking calls with a deadline, at a bounded number of a time.
//!
//! A call that outlives its deadline is left to finish on its thread and keeps its place until it
//! does: a libvirt that hangs can hold up no more threads than there are places, and never the runtime. The
//! threads are not the runtime's own, so that a stuck one does not hold up its shutdown either.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    sync::Semaphore,
    time,
};

/// Used only for its blocking threads, which it reuses. It is never shut down.
fn threads() -> &'static Runtime {
    fn start() -> Runtime {
        let built = Builder::new_current_thread().thread_name("hypervisor-call").build();
        built.expect("a runtime without drivers needs no resources")
    }
    static SHARED: LazyLock<Runtime> = LazyLock::new(start);
    // The lab's tests are two hosts in one process, so a call must stay in its caller's mount namespace.
    thread_local!(static OWN: &'static Runtime = Box::leak(Box::new(start())));
    if cfg!(test) { OWN.with(|it| *it) } else { &SHARED }
}

/// No answer within the deadline; the outcome is unknown.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overdue;

pub(crate) struct Pool {
    places: Arc<Semaphore>,
}

impl Pool {
    pub(crate) fn new(places: usize) -> Self {
        Self { places: Arc::new(Semaphore::new(places)) }
    }

    /// Runs a blocking call. Waiting for a place counts towards the deadline.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        deadline: Duration,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Overdue> {
        let places = Arc::clone(&self.places);
        let answer = async move {
            let place = places.acquire_owned().await.map_err(|_| Overdue)?;
            let call = threads().spawn_blocking(move || {
                let _place = place;
                call()
            });
            call.await.map_err(|_| Overdue)
        };
        time::timeout(deadline, answer).await.map_err(|_| Overdue)?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const PLACES: usize = 8;
    const SHORT: Duration = Duration::from_millis(20);
    const LONG: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn hung_calls_are_overdue_and_keep_their_places_until_they_end() {
        let pool = Pool::new(PLACES);
        let mut stuck = Vec::new();
        for _ in 0..PLACES {
            let (release, hang) = mpsc::channel::<()>();
            assert_eq!(pool.run(SHORT, move || hang.recv().is_ok()).await, Err(Overdue));
            stuck.push(release);
        }
        assert_eq!(pool.run(SHORT, || 1).await, Err(Overdue));
        drop(stuck);
        assert_eq!(pool.run(LONG, || 2).await, Ok(2));
    }
}
