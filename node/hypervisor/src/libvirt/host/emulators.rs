//! The emulators that libvirt offers on this host.

use std::{
    path::PathBuf,
    sync::Mutex,
    time::{Duration, Instant},
};

use virt::connect::Connect;

use crate::libvirt::{
    api::{
        failure::Failure,
        xml::{self, Query},
    },
    support::lock,
};

/// libvirt examines the whole host for each answer.
const KEPT_FOR: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct Emulators(Mutex<Option<(Instant, Vec<PathBuf>)>>);

impl Emulators {
    pub(crate) fn get(&self, connection: &Connect) -> Result<Vec<PathBuf>, Failure> {
        if let Some((_, known)) = lock(&self.0)
            .as_ref()
            .filter(|(at, known)| at.elapsed() < KEPT_FOR && !known.is_empty())
        {
            return Ok(known.clone());
        }
        let text = connection.capabilities()?;
        let document = xml::parse(&text)?;
        let named = document.root_element().elements().filter(|it| it.has_tag_name("emulator"));
        let all = Vec::from_iter(named.filter_map(|it| it.text()).map(PathBuf::from));
        *lock(&self.0) = Some((Instant::now(), all.clone()));
        Ok(all)
    }
}
