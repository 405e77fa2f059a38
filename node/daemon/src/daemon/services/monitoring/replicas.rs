//! The metrics of standby replicas, and of the time that an evacuation would take.

use std::time::Duration;

use super::{super::client::Client, exposition::Page};
use crate::api::{
    estimates::{EstimateRequest, EvacuationTime},
    replicas::{ReplicaInfo, ReplicaRequest, ReplicaState, Replicas},
};

/// Neither request asks another host.
const WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Standby {
    replicas: Vec<ReplicaInfo>,
    /// Of this host's site.
    estimate: Option<EvacuationTime>,
}

/// A gauge of each replica: name, help and value.
type Column = (&'static str, &'static str, fn(&ReplicaInfo) -> Option<u64>);

impl Standby {
    /// What the daemon does not answer has no series.
    pub(super) async fn take(daemon: &Client) -> Self {
        let (list, times) = tokio::join!(
            daemon.ask_within::<Replicas>(&ReplicaRequest::Replicas { local: true }, WITHIN),
            daemon.ask_within::<Vec<_>>(&EstimateRequest::EvacuationTimes { local: true }, WITHIN),
        );
        Self {
            replicas: list.unwrap_or_default().replicas,
            estimate: times.unwrap_or_default().pop(),
        }
    }

    pub(super) fn render(&self, page: &mut Page) {
        let of_source: [Column; 5] = [
            ("replica_age_seconds", "Age of the recovery point", |it| it.age_s),
            ("replica_interval_seconds", "Interval between recovery points", |it| Some(it.every_s)),
            ("replica_overdue", "Whether the recovery point is overdue", |it| {
                Some(it.overdue.into())
            }),
            ("replica_failing", "Whether the replica has a problem", |it| {
                Some(it.problem.is_some().into())
            }),
            ("replica_pending_bytes", "Data that is still to replicate", |it| it.pending_bytes),
        ];
        // The holder uses another name, so that no sum counts a replica twice.
        let of_holder: [Column; 3] = [
            ("stored_replica_age_seconds", "Age of a replica on this host", |it| it.age_s),
            ("stored_replica_points", "Recovery points on this host", |it| {
                it.points.map(|count| count as u64)
            }),
            ("stored_replica_test_age_seconds", "Time since a test recovery passed", |it| {
                it.test_age_s
            }),
        ];
        for (columns, is_stored) in [(&of_source[..], false), (&of_holder[..], true)] {
            for (name, help, value) in columns {
                let all = self.replicas.iter();
                let own = all.filter(|it| (it.state == ReplicaState::Detached) == is_stored);
                let values = own.filter_map(|it| Some(([&*it.name, &*it.id], value(it)? as f64)));
                page.gauges_by(name, help, ["vm", "uuid"], values);
            }
        }
        let Some(it) = &self.estimate else { return };
        let figures = [
            ("seconds", "Time to evacuate this site now", it.duration_ms.map(|ms| ms as f64 / 1e3)),
            ("bytes", "Data that it would send", Some(it.bytes as f64)),
            ("blocked_vms", "VMs that it leaves out", Some(it.blocked_vms as f64)),
            ("assumed", "Whether a link's capacity is assumed", Some(it.capacity_assumed.into())),
        ];
        for (name, help, value) in figures {
            let value = value.map(|value| (&*it.site, value));
            page.gauges(&format!("site_estimate_{name}"), help, "site", value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_counts_once_and_its_name_stays_inside_its_label() {
        let own = ReplicaInfo {
            id: "1".into(),
            name: "a\"} 1\nb\\".into(),
            age_s: Some(700),
            overdue: true,
            ..ReplicaInfo::default()
        };
        let (id, name, state) = ("2".into(), "db".into(), ReplicaState::Detached);
        let stored = ReplicaInfo { id, name, state, ..own.clone() };
        let mut page = Page::new();
        Standby { replicas: vec![own, stored], estimate: None }.render(&mut page);
        let text = page.finish();
        let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expect = [
            r#"lifeboat_replica_age_seconds{vm="a\"} 1\nb\\",uuid="1"} 700.0"#,
            r#"lifeboat_replica_interval_seconds{vm="a\"} 1\nb\\",uuid="1"} 0.0"#,
            r#"lifeboat_replica_overdue{vm="a\"} 1\nb\\",uuid="1"} 1.0"#,
            r#"lifeboat_replica_failing{vm="a\"} 1\nb\\",uuid="1"} 0.0"#,
            r#"lifeboat_stored_replica_age_seconds{vm="db",uuid="2"} 700.0"#,
        ];
        assert_eq!(series, expect);
    }
}
