//! What runs beside the event loop: power monitoring, the hook and the metrics endpoint.

use std::{sync::Arc, time::Duration};

use lifeboat_protocol::{Instant, output::Notice, time::milliseconds};

use crate::{config::Config, drivers::host::power::Power};

pub(super) struct Services {
    power: Power,
}

impl Services {
    pub(super) fn start(_config: &Arc<Config>) -> anyhow::Result<Self> {
        Ok(Self { power: Power::default() })
    }

    /// Applies a reloaded configuration.
    pub(super) fn reconfigure(&mut self, _config: &Arc<Config>) {}

    /// How long this host can still run. `configured_ms`: `host.runtime`.
    pub(super) fn runtime_left_ms(
        &mut self,
        now: Instant,
        drained_for: Option<Duration>,
        configured_ms: Option<u64>,
    ) -> Option<u64> {
        let full = Duration::from_millis(configured_ms?);
        Some(milliseconds(self.power.left(now, drained_for, full)))
    }

    /// The next entry for the event log. Cancel safe.
    pub(super) async fn next_notice(&mut self) -> Notice {
        std::future::pending().await
    }

    /// Current problems, for `lifeboat status`.
    pub(super) fn problems(&self) -> Vec<String> {
        Vec::new()
    }
}
