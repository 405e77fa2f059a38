//! Holds back a running guest's writes with QEMU's I/O limits, while QEMU itself goes on answering.
//!
//! libvirt refuses to set limits during a migration. Its definition of the guest has those to go back to.

use roxmltree::Node;
use serde_json::{Map, Value, json};
use virt::domain::Domain;

use crate::libvirt::api::{
    failure::Failure,
    monitor::{execute, items},
    xml::{self, Query},
};

/// QEMU needs all of these.
const RATES: [&str; 6] = ["bps", "bps_rd", "bps_wr", "iops", "iops_rd", "iops_wr"];
/// Writes per second. The first one passes, and the second waits for 0.9 s.
const HELD: u64 = 1;
/// A limit that no guest reaches. It shows that the other limits are Lifeboat's.
const UNREACHED: u64 = 999_999_999;

type Limits = Map<String, Value>;

/// The disks that a guest can write to.
pub(crate) struct Throttles {
    disks: Vec<Throttle>,
    /// The bytes that each disk may write in a second while it is not held.
    slowed_to: Option<u64>,
}

struct Throttle {
    /// QEMU's name of the device.
    id: Value,
    defined: Limits,
    /// When it was listed.
    present: Limits,
}

impl Throttles {
    pub(crate) fn of(domain: &Domain) -> Result<Self, Failure> {
        let (text, devices) = (domain.xml_desc(0)?, execute(domain, "query-block", json!({}))?);
        let document = xml::parse(&text)?;
        let throttle = |disk: Node<'_, '_>| {
            let alias =
                disk.attribute_at("alias", "name").filter(|_| disk.first("readonly").is_none())?;
            let device = items(&devices).find(|it| {
                it["qdev"].as_str().is_some_and(|path| path.split('/').any(|part| part == alias))
            })?;
            let inserted = device.get("inserted")?;
            let present =
                RATES.iter().map(|key| (key.to_string(), inserted[key].clone())).collect();
            Some(Throttle { id: device["qdev"].clone(), defined: defined_limits(disk), present })
        };
        let disks = document.root_element().all("devices/disk");
        Ok(Self { disks: disks.into_iter().filter_map(throttle).collect(), slowed_to: None })
    }

    pub(crate) fn hold(&self, domain: &Domain) -> Result<(), Failure> {
        self.disks.iter().try_for_each(|it| it.set(domain, writes_per_second(HELD)))
    }

    /// Limits what all disks together write in a second, until [`Self::restore`].
    pub(crate) fn slow_down(&mut self, domain: &Domain, bytes: u64) -> Result<(), Failure> {
        let each = Some((bytes / self.disks.len().max(1) as u64).max(1));
        if std::mem::replace(&mut self.slowed_to, each) == each {
            Ok(())
        } else {
            self.release(domain)
        }
    }

    /// Tries every disk, even if one fails.
    pub(crate) fn release(&self, domain: &Domain) -> Result<(), Failure> {
        let mut ours = writes_per_second(UNREACHED);
        ours.extend(self.slowed_to.map(|bytes| ("bps_wr".into(), bytes.into())));
        let release = |it: &Throttle| {
            let is_defined = self.slowed_to.is_none() && it.defined != writes_per_second(0);
            it.set(domain, if is_defined { &it.defined } else { &ours }.clone())
        };
        Vec::from_iter(self.disks.iter().map(release)).into_iter().collect()
    }

    /// Gives each disk exactly the limits of the definition.
    pub(crate) fn restore(&self, domain: &Domain) -> Result<(), Failure> {
        let is_ours = |it: &&Throttle| {
            it.present == writes_per_second(HELD) || it.present["iops_wr"] == UNREACHED
        };
        let mut changed = self.disks.iter().filter(is_ours);
        changed.try_for_each(|it| it.set(domain, it.defined.clone()))
    }
}

impl Throttle {
    /// The disk stays in its group.
    fn set(&self, domain: &Domain, mut limits: Limits) -> Result<(), Failure> {
        limits.insert("id".into(), self.id.clone());
        execute(domain, "block_set_io_throttle", limits.into()).map(drop)
    }
}

/// No other limit. Zero means none at all.
fn writes_per_second(count: u64) -> Limits {
    let limit = |key: &str| (key.into(), if key == "iops_wr" { count } else { 0 }.into());
    RATES.map(limit).into_iter().collect()
}

/// A disk's `<iotune>`, in QEMU's terms.
fn defined_limits(disk: Node<'_, '_>) -> Limits {
    let mut names = vec![("size_iops_sec".to_owned(), "iops_size".to_owned())];
    for (unit, rate) in [("bytes", "bps"), ("iops", "iops")] {
        for (direction, infix) in [("total", ""), ("read", "_rd"), ("write", "_wr")] {
            names.extend(["", "_max", "_max_length"].map(|suffix| {
                (format!("{direction}_{unit}_sec{suffix}"), format!("{rate}{infix}{suffix}"))
            }));
        }
    }
    let mut limits = writes_per_second(0);
    limits.extend(names.into_iter().filter_map(|(element, key)| {
        let value: u64 = disk.first("iotune")?.text_at(&element)?.trim().parse().ok()?;
        Some((key, value.into()))
    }));
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_limit_is_put_back() {
        let text = "<disk><iotune><total_bytes_sec>1</total_bytes_sec><read_iops_sec_max>2</read_iops_sec_max>\
            <write_bytes_sec_max_length>3</write_bytes_sec_max_length><size_iops_sec>4</size_iops_sec>\
            <group_name>5</group_name></iotune></disk>";
        let limits = defined_limits(xml::parse(text).unwrap().root_element());
        let expected = json!({
            "bps": 1, "bps_rd": 0, "bps_wr": 0, "iops": 0, "iops_rd": 0, "iops_wr": 0,
            "iops_rd_max": 2, "bps_wr_max_length": 3, "iops_size": 4,
        });
        assert_eq!(Value::from(limits), expected);
    }
}
