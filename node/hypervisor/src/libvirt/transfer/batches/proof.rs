//! Decides from QEMU's answers whether the batches' bitmaps see every write of the guest.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::libvirt::api::monitor::items;

/// The node that each writable device of the guest writes to, by QEMU's path of the device.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Writers(BTreeMap<String, Value>);

impl Writers {
    /// From the answer to `query-block`, which leaves out the filters of block jobs.
    pub(super) fn of(devices: &Value) -> Self {
        let writable = items(devices).filter(|it| it["inserted"]["ro"] == false);
        let writer = |it: &Value| (it["qdev"].to_string(), it["inserted"]["node-name"].clone());
        Self(writable.map(writer).collect())
    }
}

/// A node, and the bitmap that records the guest's writes to it.
pub(super) struct Tracked<'a> {
    pub(super) node: &'a Value,
    pub(super) size: u64,
    pub(super) bitmap: &'a str,
}

impl Tracked<'_> {
    /// What the bitmap marks, from the answer to `query-named-block-nodes`. `None` if it may have missed a write.
    pub(super) fn written_bytes(&self, nodes: &Value) -> Option<u64> {
        let node = items(nodes).find(|it| it["node-name"] == *self.node)?;
        let bitmap = items(&node["dirty-bitmaps"]).find(|it| it["name"] == self.bitmap)?;
        // A snapshot makes the node read-only, also below a filter that stays the device's node.
        let is_intact = node["ro"] == false
            && node["image"]["virtual-size"] == self.size
            && bitmap["recording"] == true;
        bitmap["count"].as_u64().filter(|_| is_intact)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_another_writable_device_or_node_is_a_change() {
        let device = |path: &str, node: &str, ro: bool| json!({ "qdev": path, "inserted": { "node-name": node, "ro": ro } });
        let (disk, empty_drive) = (device("disk0", "n1", false), json!({ "qdev": "cd" }));
        let before = Writers::of(&json!([disk, empty_drive]));
        for (devices, is_same) in [
            (json!([device("cd", "n2", true), disk]), true),
            (json!([device("disk0", "n2", false)]), false),
            (json!([disk, device("disk1", "n2", false)]), false),
            (json!([empty_drive]), false),
        ] {
            assert_eq!(Writers::of(&devices) == before, is_same, "{devices}");
        }
    }

    #[test]
    fn bitmaps_count_only_while_they_record_all_of_a_writable_node() {
        let tracked = Tracked { node: &json!("n1"), size: 512, bitmap: "w" };
        let intact = json!([{
            "node-name": "n1", "ro": false, "image": { "virtual-size": 512 },
            "dirty-bitmaps": [
                { "name": "w", "recording": true, "count": 3 },
                { "name": "r", "recording": false, "count": 4 },
            ],
        }]);
        assert_eq!(tracked.written_bytes(&intact), Some(3));
        for (key, value) in [
            ("/0/node-name", json!("n2")),
            ("/0/ro", json!(true)),
            ("/0/image/virtual-size", json!(1024)),
            ("/0/dirty-bitmaps/0/recording", json!(false)),
            ("/0/dirty-bitmaps/0/name", json!("other")),
        ] {
            let mut nodes = intact.clone();
            *nodes.pointer_mut(key).unwrap() = value;
            assert_eq!(tracked.written_bytes(&nodes), None, "{key}");
        }
    }
}
