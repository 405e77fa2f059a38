//! This daemon's identity and configuration. Only the directory can change while it runs.

use crate::{
    config::Config,
    directory::Directory,
    effects::Effects,
    ids::{Incarnation, NodeId, SiteId},
    output::NoticeKind,
    texts::{Rejection, Status},
    time::Instant,
};

#[derive(Debug, Clone, Hash)]
pub(crate) struct Local {
    pub(crate) me: NodeId,
    pub(crate) site: SiteId,
    pub(crate) incarnation: Incarnation,
    pub(crate) config: Config,
    pub(crate) directory: Directory,
    pub(crate) started_at: Instant,
}

impl Local {
    /// Reports a message that was not accepted.
    pub(crate) fn reject(&self, from: NodeId, why: Rejection<'_>, fx: &mut Effects) {
        let name = self.directory.name(from);
        let text = Status::MessageRejected { name: &name, why: &why.text() }.text();
        fx.notice(NoticeKind::Rejected, text);
    }
}
