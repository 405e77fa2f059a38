//! The user that QEMU runs as, as libvirt tells it: who must be able to make sockets at the
//! destination.
//!
//! libvirt tells it among its capabilities, and for those looks at every emulator that it does not know yet, as
//! after an update: that takes many seconds on a busy host, and whoever else needs an emulator waits as long. So
//! it is asked as soon as a connection is up, and not when a VM is about to arrive.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::watch, task::AbortHandle, time};

use super::{
    calls::{QUICK, refused},
    client::{Client, MAKE_READY},
    failure::Failure,
    xml::{self, Query},
};
use crate::HypervisorError;

/// Longer than any look at emulators; a connection that dies ends the question before.
const LOOKS_AT_EMULATORS: Duration = Duration::from_secs(3600);
/// After a refusal.
const AGAIN: Duration = Duration::from_secs(5);

/// A user and group of this host, by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) user: u32,
    pub(crate) group: u32,
}

type Answer = Result<Option<Owner>, String>;

/// What is known of the owner: nothing before the first answer.
#[derive(Default)]
pub(crate) struct Known {
    answer: watch::Sender<Option<Answer>>,
    /// Who asks libvirt, or has asked it last.
    asks: Mutex<Option<AbortHandle>>,
}

impl Known {
    /// The owner; `None` if QEMU runs as libvirtd's own user.
    ///
    /// # Errors
    ///
    /// If libvirt has not told it yet, or cannot.
    pub(crate) async fn get(&self) -> Result<Option<Owner>, HypervisorError> {
        let mut answers = self.answer.subscribe();
        let answer = time::timeout(QUICK, answers.wait_for(Option::is_some)).await;
        let answer = answer.ok().and_then(|answer| answer.ok()?.clone());
        let not_yet = "libvirt has not yet reported which user QEMU runs as; after an update it \
             probes all emulators first";
        answer.unwrap_or(Err(not_yet.to_owned())).map_err(|reason| refused(MAKE_READY, reason))
    }

    /// What was told once holds until something else is told.
    fn take(&self, new: Answer) {
        self.answer.send_if_modified(|known| {
            let tells = new.is_ok() || !matches!(known, Some(Ok(_)));
            if tells {
                *known = Some(new);
            }
            tells
        });
    }
}

/// Asks libvirt on a new connection, and no longer on the last one.
pub(crate) fn learn(client: &Arc<Client>, known: &Arc<Known>) {
    let asks = client.runtime.spawn(ask(Arc::clone(client), Arc::clone(known))).abort_handle();
    let before = known.asks.lock().unwrap_or_else(PoisonError::into_inner).replace(asks);
    if let Some(before) = before {
        before.abort();
    }
}

/// Asks libvirt, until it has answered or the connection is lost.
async fn ask(client: Arc<Client>, known: Arc<Known>) {
    let what = "report which user QEMU runs as";
    loop {
        let answer = client.call(what, LOOKS_AT_EMULATORS, |connection| {
            owner(&connection.capabilities()?).map_err(Failure::Refused)
        });
        let answer = match answer.await {
            Err(HypervisorError::Unreachable { .. }) => return,
            answer => answer.map_err(|error| error.to_string()),
        };
        let is_known = answer.is_ok();
        known.take(answer);
        if is_known {
            return;
        }
        time::sleep(AGAIN).await;
    }
}

/// Reads the host's capabilities: the label that QEMU processes get from libvirt's model of plain
/// file permissions. `None` if that model is off; QEMU then runs as libvirtd's own user.
///
/// # Errors
///
/// If they are not well-formed, or the label is not a user and a group by number.
pub(crate) fn owner(capabilities: &str) -> Result<Option<Owner>, String> {
    let document = xml::parse(capabilities).map_err(|error| error.to_string())?;
    let mut models = document.root_element().all("host/secmodel").into_iter();
    let dac = models.find(|it| it.text_at("model") == Some("dac"));
    let label = dac.and_then(|it| it.text_at("baselabel"));
    label.map(|it| parse(it).ok_or(format!("QEMU's user and group are {it:?}"))).transpose()
}

/// `+64055:+994`.
fn parse(label: &str) -> Option<Owner> {
    let (user, group) = label.split_once(':')?;
    let number = |text: &str| text.strip_prefix('+').unwrap_or(text).parse().ok();
    Some(Owner { user: number(user)?, group: number(group)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_was_told_once_holds() {
        let known = Known::default();
        known.take(Err("the label is odd".to_owned()));
        assert!(known.get().await.unwrap_err().to_string().contains("the label is odd"));
        let owner = Owner { user: 1, group: 2 };
        known.take(Ok(Some(owner)));
        known.take(Err("no".to_owned()));
        assert_eq!(known.get().await.unwrap(), Some(owner));
        known.take(Ok(None));
        assert_eq!(known.get().await.unwrap(), None);
    }

    #[test]
    fn the_label_of_plain_file_permissions_counts() {
        let host = |models: &str| {
            owner(&format!(
                "<capabilities><host><cpu><model>EPYC</model></cpu>{models}</host><guest/>\
                 </capabilities>"
            ))
        };
        let apparmor = "<secmodel><model>apparmor</model><doi>0</doi></secmodel>";
        let dac = |label: &str| {
            format!(
                "<secmodel><model>dac</model><doi>0</doi><baselabel type='kvm'>{label}</baselabel>\
                 <baselabel type='qemu'>{label}</baselabel></secmodel>"
            )
        };
        let expected = Ok(Some(Owner { user: 64055, group: 994 }));
        assert_eq!(host(&format!("{apparmor}{}", dac("+64055:+994"))), expected);
        assert_eq!(host(apparmor), Ok(None));
        assert!(host(&dac("libvirt-qemu")).is_err());
        assert!(owner("<capabilities></host>").is_err());
    }
}
