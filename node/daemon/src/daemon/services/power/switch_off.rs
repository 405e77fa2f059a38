//! Switches this host off through systemd, when [the protocol](lifeboat_protocol::switch_off) allows it.

use std::{sync::Arc, time::Duration};

use lifeboat_protocol::{
    Instant, Node,
    output::NoticeKind,
    switch_off::{Obstacle, Outage, SwitchOff},
};
use rustix::process::{Signal, getpid, kill_process};

use super::super::context::{Context, Topic};
use crate::{
    config::{Config, HypervisorKind},
    drivers::systemd,
    problem,
};

/// Without `evacuate_after`, a shorter outage is a flicker.
const FLICKER: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(in crate::daemon::services) struct Switch {
    /// A host with the emulated hypervisor is only this process.
    is_emulated: bool,
    decision: SwitchOff,
    reported: Option<Obstacle>,
    ordered_at: Option<Instant>,
}

impl Switch {
    pub(in crate::daemon::services) fn new(config: &Config) -> Self {
        let is_emulated = matches!(config.hypervisor.kind, HypervisorKind::Embedded { .. });
        Self { is_emulated, ..Self::default() }
    }

    pub(in crate::daemon::services) fn review(
        &mut self,
        context: &Arc<Context>,
        now: Instant,
        node: &Node,
    ) {
        let (is_allowed, flicker) = {
            let settings = context.settings.borrow();
            (settings.switch_off, settings.rule.as_ref().map_or(FLICKER, |rule| rule.after))
        };
        let lasted = context.ups.borrow().as_ref().and_then(|ups| ups.confirmed_outage(now));
        let Some(lasted) = lasted.filter(|_| is_allowed) else {
            (self.decision, self.reported) = Default::default();
            if self.ordered_at.take().is_some() {
                context.clear(Topic::SwitchOff);
            }
            return;
        };
        let host = &context.host;
        match self
            .decision
            .review(now, node.check_switch_off(now, Some(Outage::new(lasted, flicker))))
        {
            Ok(()) if self.ordered_at.is_none_or(|at| now.since(at) >= RETRY_AFTER) => {
                if self.ordered_at.replace(now).is_none() {
                    let text = format!("{host} is empty, and switches off to save the battery");
                    context.event(NoticeKind::Member, text);
                }
                match self.is_emulated {
                    // A process may always signal itself.
                    true => _ = kill_process(getpid(), Signal::TERM),
                    false => _ = tokio::spawn(power_off(Arc::clone(context))),
                }
            }
            Err(why) if why.is_noteworthy() && self.reported.as_ref() != Some(&why) => {
                context.event(NoticeKind::Member, format!("{host} stays on, because {why}"));
                self.reported = Some(why);
            }
            _ => {}
        }
    }
}

async fn power_off(context: Arc<Context>) {
    if let Err(why) = systemd::power_off().await {
        let host = &context.host;
        let text = problem!(
            CommandFailed,
            "{host} is empty, but cannot switch off: {why}; run `poweroff` there to save the battery"
        );
        context.raise(Topic::SwitchOff, text);
    }
}
