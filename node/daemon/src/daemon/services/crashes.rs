//! Reports that the daemon or the lease guard has crashed. Both are restarted so soon that nothing else would show it.

use std::{sync::Arc, time::Duration};

use tokio::{fs, time::sleep};

use super::context::{Context, Topic};
use crate::{panics::CrashMark, problem};

const EVERY: Duration = Duration::from_secs(5);
const SHOWN_FOR: Duration = Duration::from_secs(3600);

pub(super) async fn run(context: Arc<Context>) {
    let (host, run_dir) = (&context.host, &context.run_dir);
    let processes = [
        (Topic::DaemonCrash, CrashMark::of_daemon(run_dir), "daemon", "`journalctl -u lifeboat`"),
        (
            Topic::GuardCrash,
            CrashMark::of_lease_guard(run_dir),
            "lease guard",
            "guard.log in run_dir",
        ),
    ];
    loop {
        for (topic, mark, process, log) in &processes {
            let crashed_at = fs::metadata(mark.path()).await.and_then(|it| it.modified());
            if crashed_at.is_ok_and(|at| at.elapsed().unwrap_or_default() < SHOWN_FOR) {
                let text = problem!(
                    ProcessCrashed,
                    "the {process} of {host} has crashed within the last hour; see {log}, and report the bug"
                );
                context.raise(*topic, text);
            } else if context.has(*topic) {
                context.clear(*topic);
            }
        }
        sleep(EVERY).await;
    }
}
