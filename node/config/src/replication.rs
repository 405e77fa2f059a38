//! `[replication]`: the bandwidth of standby replicas, and what a host does if it boots alone.

use lifeboat_replica::calendar::Hours;

use super::check::entries::{scalar, texts};
use super::document::{Problems, Section};
use super::{Config, ConfigError};
use crate::units::Rate;

/// The section as comments, for the template.
pub(super) const EXAMPLE: &str = r#"# Standby replicas. The ceiling holds for all replication on one link together. Default: half of the link.
# The first entry of the schedule that includes the local time takes its place.
# After a boot, VMs that another site could have recovered wait until it answers. "start" ends that wait after 30s.
# Set fenced_by to "manager" only if a manager powers off this site's unreachable hosts before it starts their VMs here.
# [replication]
# ceiling = "50Mbit/s"
# schedule = ["mon-fri 08:00-18:00 10Mbit/s"]
# boot_without_peers = "hold"
# fenced_by = "operator"
"#;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replication {
    pub ceiling: Option<Rate>,
    /// Other ceilings, for some hours of the week.
    schedule: Vec<(Hours, Rate)>,
    /// Whether held VMs start although no other site has answered.
    pub starts_without_peers: bool,
    /// Whether a manager's start confirms that the unreachable hosts of this site are off.
    pub trusts_site_fencing: bool,
}

impl Replication {
    pub(super) fn read(top: &mut Section, problems: &mut Problems) -> Self {
        let mut section = top.table("replication", problems);
        let ceiling = section.take("ceiling").and_then(|entry| scalar(&entry, problems, &rate));
        let schedule = texts(section.take("schedule"), problems, scheduled);
        let starts =
            section.take("boot_without_peers").and_then(|entry| scalar(&entry, problems, &starts));
        let trusts = section.take("fenced_by").and_then(|entry| scalar(&entry, problems, &trusts));
        section.finish(problems);
        Self {
            ceiling,
            schedule,
            starts_without_peers: starts.unwrap_or(false),
            trusts_site_fencing: trusts.unwrap_or(false),
        }
    }

    /// The ceiling at a minute of a day. Monday is day 0.
    pub fn ceiling_at(&self, (day, minute): (u8, u16)) -> Option<Rate> {
        let scheduled = self.schedule.iter().find(|(hours, _)| hours.include(day, minute));
        scheduled.map(|(_, rate)| *rate).or(self.ceiling)
    }
}

fn scheduled(text: &str) -> Result<(Hours, Rate), String> {
    // The rate begins after the last time, and may have a space before its unit.
    let end = text.rfind(':').and_then(|colon| Some(colon + text[colon..].find(' ')?));
    let (hours, ceiling) = text.split_at(end.filter(|end| !text[*end..].trim().is_empty()).ok_or(
        "write the days, the hours as 08:00-18:00 and the rate, such as \"mon-fri 08:00-18:00 10Mbit/s\"",
    )?);
    Ok((hours.parse()?, rate(ceiling.trim())?))
}

fn rate(text: &str) -> Result<Rate, String> {
    match text.parse::<Rate>() {
        Ok(rate) if rate.bytes_per_sec() == 0 => {
            Err("it must be greater than zero; `lifeboat protect --pause` stops replication".into())
        }
        rate => rate.map_err(|error| error.to_string()),
    }
}

fn starts(text: &str) -> Result<bool, String> {
    match text {
        "hold" => Ok(false),
        "start" => Ok(true),
        _ => Err("it must be \"hold\" or \"start\"".into()),
    }
}

fn trusts(text: &str) -> Result<bool, String> {
    match text {
        "operator" => Ok(false),
        "manager" => Ok(true),
        _ => Err("it must be \"operator\" or \"manager\"".into()),
    }
}

impl Config {
    /// Reads the section from [`Config::file`].
    #[doc(hidden)]
    pub fn replication(&self) -> Result<Replication, ConfigError> {
        let mut problems = Problems::default();
        let top = Section::parse(&self.merged_text()?.0, &mut problems);
        let read = top.map(|mut top| Replication::read(&mut top, &mut problems));
        let invalid = |problems| ConfigError::Invalid { path: self.file.clone(), problems };
        problems.into_result().map_err(invalid)?;
        Ok(read.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(section: &str) -> Result<Replication, ConfigError> {
        let (file, peer) = (tempfile::NamedTempFile::new().unwrap(), libp2p::PeerId::random());
        let text = format!(
            "name = 'a1'\n{section}\n[[node]]\nname = 'a1'\nsite = 'a'\npeer = '{peer}'\naddress = '10.0.0.1:1'"
        );
        std::fs::write(&file, text).unwrap();
        Config::load(file.path())?.replication()
    }

    #[test]
    fn held_vms_wait_unless_the_file_says_otherwise() {
        assert_eq!(load("").unwrap(), Replication::default());
        let set = load("[replication]\nceiling = '8Mbit/s'\nboot_without_peers = 'start'").unwrap();
        assert_eq!(set.ceiling.map(|rate| rate.bytes_per_sec()), Some(1_000_000));
        assert!(set.starts_without_peers && !set.trusts_site_fencing);
        assert!(load("[replication]\nfenced_by = 'manager'").unwrap().trusts_site_fencing);
    }

    #[test]
    fn the_first_entry_of_the_schedule_that_applies_replaces_the_ceiling() {
        let schedule = "['mon 08:00-18:00 8Mbit/s', '06:00-20:00 16Mbit/s']";
        let set =
            load(&format!("[replication]\nceiling = '24Mbit/s'\nschedule = {schedule}")).unwrap();
        let megabytes = |time| set.ceiling_at(time).unwrap().bytes_per_sec() / 1_000_000;
        assert_eq!([(0, 480), (1, 480), (0, 1200)].map(megabytes), [1, 2, 3]);
    }

    #[test]
    fn a_schedule_takes_lists_of_days_and_a_space_in_its_rate() {
        let schedule = "['sat,sun 08:00-18:00 8 Mbit/s', 'mon, wed-thu 22:00-02:00 16Mbit/s']";
        let set = load(&format!("[replication]\nschedule = {schedule}")).unwrap();
        let megabytes = |time| set.ceiling_at(time).map_or(0, |it| it.bytes_per_sec() / 1_000_000);
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|day| megabytes((day, 600))), [0, 0, 0, 0, 0, 1, 1]);
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(|day| megabytes((day, 60))), [0, 2, 0, 2, 2, 0, 0]);
    }

    #[test]
    fn errors_name_their_line_and_what_is_accepted() {
        for (entry, says) in [
            ("ceiling = '0Mbit/s'", "greater than zero"),
            ("schedule = ['8-18 1Mbit/s']", "as 08:00-18:00"),
            ("schedule = ['sat,son 08:00-18:00 1Mbit/s']", "sat,sun"),
            ("schedule = ['sat 08:00-18:00']", "and the rate"),
            ("fenced_by = 'pacemaker'", "\"operator\" or \"manager\""),
            ("boot_without_peers = 'yes'", "\"hold\" or \"start\""),
        ] {
            let error = load(&format!("[replication]\n{entry}")).unwrap_err().to_string();
            assert!(error.contains(":3: ") && error.contains(says), "{error}");
        }
    }
}
