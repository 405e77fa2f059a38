//! `[access]` and `[confine]`: who may give commands, and what this host accepts from the others. Neither can be shared.

use std::collections::BTreeSet;

use lifeboat_hypervisor::confinement::Confinement;
use serde::{Deserialize, Serialize};

use super::NodeConfig;
use super::check::entries::{flag, optional, scalar, texts};
use super::check::values::{parse_name, parse_site};
use super::document::{Entry, Problems, Section, Value};
use super::members::Key;
use super::storage::parse_directory;
use crate::units::{ByteSize, parse_duration};

/// What a joining host takes over from its inviter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    pub confine: bool,
    /// If there are any, one of them must sign changes of members and settings, and recoveries.
    pub operator_keys: BTreeSet<Key>,
}

impl Trust {
    /// The sections for the template. They are left out where unused, so that an earlier release reads the file.
    pub(super) fn sections(&self) -> String {
        let [confine, access] = [self.confine, !self.operator_keys.is_empty()]
            .map(|is_set| if is_set { "" } else { "# " });
        let keys = Vec::from_iter(self.operator_keys.iter().map(Key::to_string));
        format!(
            r#"# Refuse VMs that reach beyond this host's storage pools and networks. `lifeboat doctor` says what to allow.
{confine}[confine]
{confine}enforce = true
# paths = ["/srv/iso"]
# min_retention = "7d"

# Changes of members and settings, and recoveries, need one of these keys from `lifeboat keygen`.
{access}[access]
{access}operator_keys = {keys:?}
# Members of this group may run the commands that change nothing.
# read_group = "lifeboat-read"
"#
        )
    }
}

#[derive(Debug, Clone, Default)]
pub struct Access {
    pub trust: Trust,
    pub read_group: Option<String>,
}

#[derive(Debug)]
pub(super) struct RawAccess {
    access: Section,
    confine: Section,
}

impl RawAccess {
    pub(super) fn read(top: &mut Section, problems: &mut Problems) -> Self {
        Self { access: top.table("access", problems), confine: top.table("confine", problems) }
    }

    pub(super) fn check(
        self,
        nodes: &[NodeConfig],
        problems: &mut Problems,
    ) -> (Access, Confinement) {
        let Self { mut access, mut confine } = self;
        let mut rules = Confinement::default();
        rules.enforce = flag(confine.take("enforce"), problems);
        [rules.paths, rules.emulators] = ["paths", "emulators"]
            .map(|key| list(confine.take(key), problems, parse_directory).unwrap_or_default());
        let [features, networks, pools] = ["features", "networks", "pools"]
            .map(|key| list(confine.take(key), problems, |it| Ok(it.to_owned())));
        (rules.features, rules.networks, rules.pools) =
            (features.unwrap_or_default(), networks, pools);
        rules.min_retention = optional(confine.take("min_retention"), problems, |text| {
            let time = parse_duration(text).map_err(|error| error.to_string())?;
            if time.as_secs() == 0 { Err("it must be at least 1s".into()) } else { Ok(time) }
        });
        for entry in confine.pairs("quota", problems) {
            let quota = |text: &str| {
                Ok((
                    parse_site(nodes, &entry.key)?,
                    text.parse::<ByteSize>().map_err(|it| it.to_string())?.0,
                ))
            };
            rules.quotas.extend(scalar(&entry, problems, &quota));
        }
        let operator_keys =
            list(access.take("operator_keys"), problems, parse_operator_key).unwrap_or_default();
        let read_group = optional(access.take("read_group"), problems, parse_name);
        access.finish(problems);
        confine.finish(problems);
        (Access { trust: Trust { confine: rules.enforce, operator_keys }, read_group }, rules)
    }
}

pub fn parse_operator_key(text: &str) -> Result<Key, String> {
    text.parse()
        .map(Key)
        .map_err(|_| "it is not a public key; `lifeboat keygen` prints one".to_owned())
}

/// It may be empty.
fn list<T, C: FromIterator<T>>(
    entry: Option<Entry>,
    problems: &mut Problems,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Option<C> {
    let entry =
        Some(entry?).filter(|it| !matches!(&it.value, Value::List(items) if items.is_empty()));
    Some(texts(entry, problems, parse).into_iter().collect())
}
