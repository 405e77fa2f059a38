//! Keeps a recovery point bootable when this host would refuse the VM's latest definition.

use std::time::Duration;

use super::{
    evidence,
    trial::{self, Review},
    update::Update,
};
use crate::{
    libvirt::{
        admission::boot::{self, Circumstances},
        host::trials::Patience,
        needs::{Manifest, placement::Action},
        records::replica::{Point, can_boot},
    },
    preflight::Finding,
};

/// How long a round waits for the trial of a new definition.
const TRIED_WITHIN: Duration = Duration::from_secs(20);

/// Takes what this host has refused out of a new point's description.
pub(super) fn keep(update: &Update<'_>, point: &mut Point) {
    let earlier = update.target().replica().point;
    let earlier = earlier.as_ref();
    point.unbootable.clone_from(&update.decision.unbootable);
    let unneeded = update.manifest.live_only_media();
    let is_left_out = |name: &String| {
        update.decided().any(|(item, it)| item.name == *name && matches!(it, Action::Blocked))
    };
    point
        .described
        .manifest
        .retain_items(|it| !(unneeded.contains(&it.name) && is_left_out(&it.name)));
    let was_accepted = |it: &&Point| can_boot(it) || it.described.is_outdated;
    let accepted = earlier.filter(|it| {
        was_accepted(it) && trial::of_replica(update.host, update.manifest.vm).is_none()
    });
    let is_new = earlier.is_none_or(|it| it.described.text() != point.described.text());
    let review = (is_new && can_boot(point)).then(|| try_boot(update, point)).flatten();
    let refusal = review.as_ref().and_then(|it| it.refusal.clone());
    if let Some(earlier) = accepted.filter(|_| !can_boot(point) || refusal.is_some()) {
        point.described.fall_back_on(&earlier.described);
    }
    // A refusal that blocks is not stored, since an upgrade of this host may end it.
    if let Some(review) = review.filter(|_| !point.described.is_outdated) {
        review.adopt(update.host);
    }
    if point.described.is_outdated {
        point.unbootable.extend(refusal.map(|it| Finding { blocks: false, ..it }));
        point.unbootable.extend(refusals(update, &point.described.manifest));
    }
    for finding in &point.unbootable {
        if earlier.is_none_or(|it| !it.unbootable.contains(finding)) {
            tracing::warn!("the disks of {} are replicated, but {finding}", update.manifest.name);
        }
    }
}

fn try_boot(update: &Update<'_>, point: &Point) -> Option<Review> {
    let Update { host, connection, manifest, .. } = update;
    let patience = if manifest.is_round() { Patience::For(TRIED_WITHIN) } else { Patience::Brief };
    Review::of(host, connection, point, patience).ok()
}

/// Why this host no longer accepts an earlier definition.
fn refusals(update: &Update<'_>, manifest: &Manifest) -> Vec<Finding> {
    let circumstances = Circumstances { boots: false, goes_back: false };
    let findings = boot::recovered(update.host, update.connection, manifest, circumstances)
        .map_or_else(
            |failure| {
                vec![Finding::blocker(
                    evidence::CODE,
                    failure.to_string(),
                    "run `lifeboat doctor` there",
                )]
            },
            |it| it.findings,
        );
    let blocker = |Finding { code, problem, fix, .. }| {
        Finding::blocker(
            &code,
            format!("its earlier definition cannot boot there either: {problem}"),
            fix,
        )
    };
    findings.into_iter().filter(|it| it.blocks).map(blocker).collect()
}
