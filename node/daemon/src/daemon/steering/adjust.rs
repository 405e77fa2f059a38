//! Changes the deadline or a link's ceiling for evacuations that are under way.

use std::collections::BTreeSet;

use lifeboat_protocol::{
    Adjustment, LinkId, evacuation::State, time::milliseconds, units::BytesPerSec,
    view::EvacuationView,
};

use super::Refusal;
use crate::{
    api::{
        LONGEST_DEADLINE,
        steering::{Adjusted, Setting},
    },
    daemon::{answer::Handler, ids},
    drivers::clock,
};

/// 1 Mbit/s. Below it a migration counts as stalled.
const LOWEST_CEILING: u64 = 125_000;

impl Handler<'_> {
    pub(super) fn adjust(
        &mut self,
        id: Option<&str>,
        deadline_ms: Option<Setting>,
        ceiling: Option<Setting>,
        link: Option<&str>,
    ) -> Result<Adjusted, Refusal> {
        let wrong = |why: &str| Err(Refusal::wrong(why));
        if deadline_ms.is_none() && ceiling.is_none() {
            return wrong("nothing to change; give a deadline or a ceiling");
        }
        let range = 1..=milliseconds(LONGEST_DEADLINE);
        if deadline_ms.and_then(Setting::value).is_some_and(|ms| !range.contains(&ms)) {
            return wrong("the deadline must be within the next year");
        }
        if ceiling.and_then(Setting::value).is_some_and(|rate| rate < LOWEST_CEILING) {
            return wrong("the ceiling must be at least 1 Mbit/s; to stop, run `lifeboat cancel`");
        }
        let views = self.to_adjust(id)?;
        let link = ceiling.map(|_| self.link_to_adjust(&views, link)).transpose()?;
        for view in &views {
            let after_start = |ms: u64| ms.saturating_add(milliseconds(view.age));
            let deadline = deadline_ms.map(|it| Adjustment::Deadline(it.value().map(after_start)));
            let rate = ceiling.and_then(Setting::value).map(BytesPerSec);
            for adjustment in
                deadline.into_iter().chain(link.map(|it| Adjustment::Ceiling(it, rate)))
            {
                self.node.adjust(clock::now(), view.id, adjustment);
            }
        }
        let unreachable: BTreeSet<String> = views.iter().flat_map(|it| it.silent.clone()).collect();
        Ok(Adjusted {
            evacuations: views.iter().map(|view| view.id.to_string()).collect(),
            link: link.map(|link| self.node.directory().link_name(link)),
            unreachable: unreachable.into_iter().collect(),
        })
    }

    /// Merged evacuations share their earliest deadline, so they are changed together.
    fn to_adjust(&self, id: Option<&str>) -> Result<Vec<EvacuationView>, Refusal> {
        let mut views = self.node.evacuations_view(clock::now());
        let id = id.map(|id| ids::resolve(id, views.iter().map(|view| view.id)));
        let id = id.transpose().map_err(Refusal::wrong)?;
        views.retain(|view| view.state == State::Active && self.node.goes_on(view.id));
        let first = |view: &EvacuationView| view.merged_into.unwrap_or(view.id);
        let named = views.iter().find(|view| Some(view.id) == id).map(first);
        views.retain(|view| if id.is_some() { Some(first(view)) == named } else { !view.done });
        match (views.is_empty(), id) {
            (false, _) => Ok(views),
            (true, Some(id)) => Err(Refusal::not_now(format!("evacuation {id} has ended"))),
            (true, None) => Err(Refusal::not_now(
                "no evacuation is under way; to change a link's ceiling for good, edit the \
                 configuration",
            )),
        }
    }

    fn link_to_adjust(
        &self,
        views: &[EvacuationView],
        name: Option<&str>,
    ) -> Result<LinkId, Refusal> {
        let mut links = self.node.links_view(clock::now());
        links.retain(|link| views.iter().any(|view| self.reporter().is_used(link, view)));
        let names: Vec<String> = links.iter().map(|link| format!("'{}'", link.name)).collect();
        links.retain(|link| name.is_none_or(|name| link.name == name));
        match links.as_slice() {
            [link] => Ok(link.id),
            _ if names.is_empty() => {
                Err(Refusal::wrong("a drain within a site uses no link, so it has no ceiling"))
            }
            _ => Err(Refusal::wrong(format!("name the link with --link: {}", names.join(" or ")))),
        }
    }
}
