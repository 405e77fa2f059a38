//! The tasks that must run for as long as the daemon does. The event loop fails when one of them ends.

use std::{collections::HashMap, future::pending, panic::resume_unwind};

use anyhow::anyhow;
use tokio::task::{Id, JoinError, JoinSet};

/// Dropping this ends the tasks.
#[derive(Default)]
pub(crate) struct Background {
    tasks: JoinSet<()>,
    names: HashMap<Id, &'static str>,
}

impl Background {
    /// A task that has nothing to do on this host must wait, and not return.
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.names.insert(self.tasks.spawn(task).id(), name);
    }

    /// Waits until a task returns or panics. Cancel safe.
    pub(crate) async fn failure(&mut self) -> anyhow::Error {
        match self.tasks.join_next_with_id().await {
            Some(Ok((task, ()))) => ended(self.names[&task]),
            Some(Err(error)) => {
                let context = ended(self.names[&error.id()]);
                anyhow::Error::new(error).context(context)
            }
            None => pending().await,
        }
    }
}

/// The failure of a daemon that has lost a task or a thread.
pub(crate) fn ended(name: &str) -> anyhow::Error {
    anyhow!("the daemon stops, and must be restarted, because a bug has ended its task `{name}`")
}

/// The result of a task that may end, or `None` if it was aborted. Its panic continues in the caller.
pub(crate) fn joined<T>(result: Result<T, JoinError>) -> Option<T> {
    match result.map_err(JoinError::try_into_panic) {
        Ok(value) => Some(value),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_aborted)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_returns_or_panics_is_a_failure_with_its_name() {
        let mut background = Background::default();
        background.spawn("waits", pending());
        background.spawn("returns", async {});
        assert!(background.failure().await.to_string().ends_with("`returns`"));
        background.spawn("panics", async { panic!("on purpose") });
        let text = format!("{:#}", background.failure().await);
        assert!(text.contains("`panics`") && text.contains("on purpose"), "{text}");
    }

    #[tokio::test]
    #[should_panic = "on purpose"]
    async fn an_abort_is_no_failure_but_a_panic_is() {
        let aborted = tokio::spawn(pending::<()>());
        aborted.abort();
        assert_eq!(joined(aborted.await), None);
        joined::<()>(tokio::spawn(async { panic!("on purpose") }).await);
    }
}
