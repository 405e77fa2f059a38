//! Runs the hook for one event at a time, in order. Nothing else waits for it.

pub(super) mod lifecycle;
pub(super) mod payload;
pub(super) mod process;

use std::{sync::Arc, time::Duration};

use lifeboat_protocol::output::NoticeKind;
use rustix::fs::{Access, access};
use serde_json::Value;
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use super::context::{Context, Topic};
use crate::config::services::Hook;
use crate::problem;

/// Events that may wait for the hook.
const MAX_QUEUED: usize = 4096;
/// How long `status` shows a failed run.
const SHOWN_FOR: Duration = Duration::from_secs(3600);

pub(super) struct Queue {
    context: Arc<Context>,
    sender: mpsc::Sender<Value>,
}

impl Queue {
    pub(super) fn new(context: Arc<Context>) -> (Self, mpsc::Receiver<Value>) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED);
        (Self { context, sender }, receiver)
    }

    pub(super) fn push(&self, payload: Value) {
        if self.sender.try_send(payload).is_err() {
            self.context.counters.hook_failures.inc();
            let text = problem!(
                HookFailed,
                "the hook of {} is {MAX_QUEUED} events behind, so new ones are dropped; make it \
                 faster, and do its work by hand",
                self.context.host
            );
            self.context.raise(Topic::HookQueue, text);
        }
    }
}

pub(super) async fn run(context: Arc<Context>, mut queued: mpsc::Receiver<Value>) {
    let mut settings = context.settings.clone();
    settings.mark_changed();
    let (mut hook, mut shown_until) = (None, None);
    loop {
        tokio::select! {
            biased;
            Ok(()) = settings.changed() => {
                let new = settings.borrow_and_update().hook.clone();
                if new != hook {
                    (hook, shown_until) = (new, Some(Instant::now()));
                }
                check_program(&context, hook.as_ref()).await;
            }
            () = sleep_until(shown_until.unwrap_or_else(Instant::now)), if shown_until.is_some() => {
                context.clear(Topic::HookRun);
                context.clear(Topic::HookQueue);
                shown_until = None;
            }
            payload = queued.recv() => {
                let Some(mut payload) = payload else { return };
                let Some(hook) = &hook else { continue };
                add_interfaces(&context, &mut payload).await;
                let is_behind = queued.len() >= MAX_QUEUED - 1;
                if !run_once(&context, hook, &payload).await || is_behind {
                    shown_until = Some(Instant::now() + SHOWN_FOR);
                }
            }
        }
    }
}

/// Adds nothing unless the event is about a VM that this host has.
async fn add_interfaces(context: &Context, payload: &mut Value) -> Option<()> {
    let (vm, guests) =
        (payload["vm"]["id"].as_str()?.parse().ok()?, context.hypervisor.as_ref()?.guests()?);
    let (_, interfaces) = guests.interfaces(vm, Duration::from_secs(1)).await.ok()?;
    payload["interfaces"] = serde_json::json!(interfaces);
    Some(())
}

/// Reports a missing program when it is configured, not when it is needed.
async fn check_program(context: &Context, hook: Option<&Hook>) {
    context.clear(Topic::HookProgram);
    let Some(Hook { program, .. }) = hook else { return };
    let path = program.clone();
    if let Ok(Err(error)) = spawn_blocking(move || access(path, Access::EXEC_OK)).await {
        let text = problem!(
            HookFailed,
            "the hook of {} cannot be run: {}: {error}; correct it, then reload the daemon",
            context.host,
            program.display()
        );
        context.raise(Topic::HookProgram, text);
    }
}

/// Returns whether it succeeded.
async fn run_once(context: &Context, hook: &Hook, payload: &Value) -> bool {
    let result =
        process::run(hook, &context.daemon.socket, format!("{payload}\n").as_bytes()).await;
    context.counters.hook_runs.inc();
    let Err(why) = result else {
        context.clear(Topic::HookProgram);
        return true;
    };
    context.counters.hook_failures.inc();
    let subject = [&payload["vm"]["name"], &payload["vm"]["id"], &payload["evacuation"]["id"]];
    let text = problem!(
        HookFailed,
        "the hook of {} failed for {} of {}: {why}; fix {}, and do its work by hand",
        context.host,
        payload["event"].as_str().unwrap_or_default(),
        subject.into_iter().find_map(Value::as_str).unwrap_or_default(),
        hook.program.display()
    );
    context.show(Topic::HookRun, &text);
    context.event(NoticeKind::Failed, text);
    false
}
