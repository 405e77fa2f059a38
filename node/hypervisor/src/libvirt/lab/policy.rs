//! Changes to the policy in a domain's metadata.

use serde_json::{Value, json};

use super::{Lab, ended, expect, guest, output_of, under_way, virsh};
use crate::{
    Hypervisor, HypervisorError, HypervisorEvent, Vm, VmId, libvirt::api::domain_xml::NAMESPACE,
    policy::StoredPolicy,
};

const GROUP: &str = "<R&D's \"größe\">";

impl Lab {
    async fn change(&self, vm: VmId, change: Value) -> Result<StoredPolicy, HypervisorError> {
        self.source.change_policy(vm, &serde_json::from_value(change).unwrap()).await
    }

    async fn listed(&self, vm: VmId) -> Vm {
        self.source.vms().await.unwrap().into_iter().find(|one| one.id == vm).unwrap()
    }
}

fn metadata(vm: VmId, definition: &str) -> String {
    output_of(&["metadata", &vm.to_string(), NAMESPACE, definition])
}

fn set_metadata(vm: VmId, definition: &str, element: &str) {
    virsh(&["metadata", &vm.to_string(), NAMESPACE, definition, "--key", "l", "--set", element]);
}

/// Leaves its guests as it found them, for the tests that move them.
#[tokio::test]
#[ignore = "needs the lab"]
async fn a_policy_changes_in_every_definition_and_keeps_the_rest() {
    let (mut lab, vm, off) = (Lab::open().await, guest(1), guest(12));
    let disk = r#"<disk target="vdb" storage="shared"/>"#;
    set_metadata(vm, "--live", &format!("<policy accept-loss='snapshots'>{disk}</policy>"));
    set_metadata(vm, "--config", "<policy priority='1' owner='me'/>");
    let stored = lab.change(vm, json!({ "priority": 7, "group": GROUP })).await.unwrap();
    expect(&mut lab.source_events, &HypervisorEvent::Changed(vm)).await;
    assert_eq!((stored.policy.priority, stored.policy.group.as_deref()), (7, Some(GROUP)));
    assert_eq!(lab.listed(vm).await.policy, stored.policy);
    let (live, config) = (metadata(vm, "--live"), metadata(vm, "--config"));
    assert!(live.contains(disk) && live.contains(r#"accept-loss="snapshots""#), "{live}");
    assert!(config.contains(r#"owner="me""#) && config.contains(r#"priority="7""#), "{config}");

    set_metadata(vm, "--live", "<policy priority='high'/>");
    virsh(&["metadata", &off.to_string(), NAMESPACE, "--config", "--remove"]);
    let original = json!({ "priority": 90, "group": "web", "migrate": "auto" });
    for vm in [vm, off] {
        let stored = lab.change(vm, json!({ "migrate": "never" })).await.unwrap();
        assert_eq!((stored.pinned, stored.problem.is_some()), (true, vm != off));
        assert_eq!(lab.source.policies(&[vm, VmId([9; 16])]).await.unwrap(), [(vm, stored)].into());
        assert!(lab.listed(vm).await.obstacles[0].ends_with("[vm-pinned]"));
        let refused = lab.source.begin(lab.order(vm)).await.unwrap_err().to_string();
        assert!(refused.ends_with("[vm-pinned]"), "{refused}");
        assert_eq!(lab.change(vm, original.clone()).await.unwrap().problem, None);
        assert!(lab.listed(vm).await.obstacles.is_empty());
    }

    let definition = "/run/policy-test.xml";
    set_metadata(vm, "--config", "<policy priority='90' group='web'/>");
    std::fs::write(definition, output_of(&["dumpxml", "--inactive", &vm.to_string()])).unwrap();
    virsh(&["undefine", &vm.to_string()]);
    assert!(lab.change(vm, json!({ "post_copy": true })).await.unwrap().policy.post_copy);
    lab.change(vm, json!({ "post_copy": null })).await.unwrap();
    virsh(&["define", definition]);

    let _relay = lab.begin_stalling(lab.order(vm)).await;
    under_way(&lab.source, vm).await;
    let refused = lab.change(vm, json!({ "priority": 1 })).await.unwrap_err().to_string();
    assert!(refused.contains("it is migrating"), "{refused}");
    assert_eq!(lab.source.policies(&[vm]).await.unwrap()[&vm].policy.priority, 90);
    lab.source.abort(vm).await.unwrap();
    assert!(ended(&mut lab.source_events, vm).await.is_err());
    lab.destination.discard(vm).await.unwrap();
}
