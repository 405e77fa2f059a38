//! Follows the daemon's events, and turns them into runs of the hook and into counters.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use super::{
    context::Context,
    hook::{Queue, lifecycle::Lifecycle, payload},
    memo::Memo,
};
use crate::{
    api::compat::arrival,
    api::{EventInfo, Request, VmInfo, recovered::FullEvent},
    config::services::ServiceSettings,
    control::{ControlClient, Reply},
};

/// How often an active evacuation is checked for its end, which has no event.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Events that wait to be examined.
const BACKLOG: usize = 4096;

pub(super) async fn run(context: Arc<Context>, queue: Queue) {
    let hook = |settings: &ServiceSettings| settings.hook.as_ref().map(|_| ());
    let listen = |settings: &ServiceSettings| settings.listen.map(|_| ());
    tokio::select! {
        () = context.while_configured(hook, |()| feed_hook(&context, &queue), || ()) => {}
        () = context.while_configured(listen, |()| count(&context), || ()) => {}
    }
}

async fn count(context: &Context) {
    let (sender, mut events) = mpsc::channel(BACKLOG);
    let counting = async {
        while let Some(FullEvent { event, recovery, .. }) = events.recv().await {
            if recovery.is_some_and(|it| it.local) {
                context.counters.recoveries.inc();
            } else if arrival(&event).is_some() {
                context.counters.arrivals.inc();
            } else if is_failure(&event) {
                context.counters.vm_failures.inc();
            }
        }
    };
    tokio::select! {
        () = follow(context, sender) => {}
        () = counting => {}
    }
}

async fn feed_hook(context: &Context, queue: &Queue) {
    let (sender, events) = mpsc::channel(BACKLOG);
    tokio::select! {
        () = follow(context, sender) => {}
        () = translate(context, events, queue) => {}
    }
}

fn is_failure(event: &EventInfo) -> bool {
    event.vm.is_some() && matches!(&*event.kind, "failed" | "unknown" | "alarm")
}

/// Passes on the events about VMs and evacuations, without those from before the service was configured.
async fn follow(context: &Context, sender: mpsc::Sender<FullEvent>) {
    // Before the first reload all events count: a new daemon may settle an arrival before this task runs.
    let mut since = match context.settings.has_changed() {
        Ok(false) => Duration::ZERO,
        _ => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
    };
    loop {
        let followed: anyhow::Result<()> = async {
            let mut client = ControlClient::connect(&context.daemon.socket).await?;
            client.request(&Request::Events { follow: true }).await?;
            let (skip_until, mut is_past) = (since, true);
            while let Reply::More(event) = client.next().await? {
                let full: FullEvent = serde_json::from_value(event)?;
                let event = &full.event;
                let time = Duration::from_secs(event.unix_seconds)
                    + Duration::from_millis(event.milliseconds.into());
                is_past &= time <= skip_until;
                if !is_past && (event.vm.is_some() || event.evacuation.is_some()) {
                    since = time;
                    sender.send(full).await?;
                }
            }
            Ok(())
        }
        .await;
        sleep(LOOK_EVERY).await;
        if let Err(error) = followed {
            warn!("cannot follow the daemon's events, retrying: {error}");
        }
    }
}

async fn translate(context: &Context, mut events: mpsc::Receiver<FullEvent>, queue: &Queue) {
    let memo = Memo::new(&context.run_dir);
    let (mut lifecycle, began) = (Lifecycle::new(memo.read(Duration::MAX).await), Instant::now());
    let mut batch = Vec::new();
    loop {
        let Ok(view) = context.daemon.view().await else {
            sleep(LOOK_EVERY).await;
            continue;
        };
        // These may be newer than the view, but an end must not overtake its last arrival.
        while let Ok(event) = events.try_recv() {
            batch.push(event);
        }
        let changes = lifecycle.update(&view, began.elapsed());
        if changes.remember {
            memo.write(lifecycle.phases().clone()).await;
        }
        for evacuation in changes.started {
            queue.push(payload::of_evacuation("evacuation_started", &view, evacuation));
        }
        let vms: Vec<VmInfo> = match batch.iter().any(|it| is_failure(&it.event)) {
            true => context.daemon.ask(&Request::Vms).await.unwrap_or_default(),
            false => Vec::new(),
        };
        let had_events = !batch.is_empty();
        for FullEvent { event, recovery, .. } in batch.drain(..) {
            if let Some(recovery) = recovery.filter(|it| it.local) {
                queue.push(payload::of_recovery(&view, &event, &recovery.vm));
            } else if let Some(name) = arrival(&event) {
                queue.push(payload::of_vm("vm_arrived", &view, &event, Some(name)));
            } else if is_failure(&event) {
                let vm = vms.iter().find(|vm| event.vm.as_ref() == Some(&vm.id));
                queue.push(payload::of_vm("vm_failed", &view, &event, vm.map(|vm| &*vm.name)));
            }
        }
        for evacuation in changes.ended {
            queue.push(payload::of_evacuation("evacuation_ended", &view, evacuation));
        }
        if lifecycle.awaits_an_end() || had_events {
            batch.extend(timeout(LOOK_EVERY, events.recv()).await.ok().flatten());
        } else {
            batch.extend(events.recv().await);
        }
    }
}
