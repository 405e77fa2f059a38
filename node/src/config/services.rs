//! The sections that configure the daemon's services.

use super::NodeConfig;
use super::document::{Problems, Section};

/// The sections, unchecked.
#[derive(Debug)]
pub(super) struct RawServices {}

impl RawServices {
    pub(super) fn read(_top: &mut Section, _problems: &mut Problems) -> Self {
        Self {}
    }

    pub(super) fn check(self, _nodes: &[NodeConfig], _problems: &mut Problems) {}
}
