//! Named points at which a test of the lab can hold this driver. See docs/internals/lab.md.
//!
//! Does nothing unless `LIFEBOAT_TEST_HOLDS` names a directory.

use std::{env, fs, path::PathBuf, sync::LazyLock, thread, time::Duration};

const POLL: Duration = Duration::from_millis(20);

static DIRECTORY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| env::var_os("LIFEBOAT_TEST_HOLDS").map(PathBuf::from));

/// Blocks while the file `POINT` exists, and creates `POINT.held` to say so. Deleting that lets this call pass.
pub(crate) fn at(point: &str) {
    let Some(hold) = DIRECTORY.as_ref().map(|it| it.join(point)) else { return };
    let held = hold.with_extension("held");
    if hold.exists() && fs::write(&held, "").is_ok() {
        while hold.exists() && held.exists() {
            thread::sleep(POLL);
        }
    }
}
