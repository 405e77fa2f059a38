//! Reads and changes the policy in a domain's metadata.
//!
//! libvirt hands the element over without its namespace, and adds that again when it stores one.

use std::{collections::BTreeMap, sync::Arc};

use quick_xml::escape::escape;
use serde_json::Value;
use virt::{connect::Connect, domain::Domain, error::ErrorNumber, sys};

use super::{Host, homes, obstacles};
use crate::{
    Copy, HypervisorError, HypervisorEvent, Policy, VmId,
    guests::Service,
    libvirt::api::{
        calls::{self, QUICK, SLOW},
        domain::{copy_here, job_side, refuse_if_it_hangs},
        domain_xml::{self, NAMESPACE},
        failure::Failure,
        xml,
    },
    libvirt::{durable, needs::networks},
    policy::{DEDUPLICATE, PolicyChange, StoredPolicy},
    preflight::Finding,
};

const PREFIX: &str = "lifeboat";
const ELEMENT: i32 = sys::VIR_DOMAIN_METADATA_ELEMENT.cast_signed();
pub(super) const EMPTY: &str = "<policy/>";

/// The policies of those of `vms` that this host has. No QEMU has to answer for this.
pub(crate) async fn policies(
    host: &Host,
    vms: Vec<VmId>,
) -> Result<BTreeMap<VmId, StoredPolicy>, HypervisorError> {
    let read = move |connection: &Connect| {
        let mut found = BTreeMap::new();
        for vm in vms {
            found.extend(calls::about(connection, vm, stored)?.map(|policy| (vm, policy)));
        }
        Ok(found)
    };
    host.client.call("read the VMs' policies", SLOW, read).await
}

/// Changes the live and the persistent definition, as far as the domain has them.
pub(crate) async fn change(
    host: &Arc<Host>,
    vm: VmId,
    change: PolicyChange,
) -> Result<StoredPolicy, HypervisorError> {
    let work = move |host: &Arc<Host>, connection: &Connect| {
        calls::about(connection, vm, |domain| {
            refuse_if_it_hangs(domain)?;
            let rests = [Copy::Running, Copy::Paused, Copy::ShutOff];
            if host.activity.moves.is_under_way(vm)
                || !rests.contains(&copy_here(domain, host.activity.moves.part(vm))?)
                || job_side(domain)?.is_some()
            {
                return Err(Failure::Refused("it is migrating; try again afterwards".into()));
            }
            check_addresses(domain, &change)?;
            // The change applies to the policy that the VM is about to get back.
            homes::keep_policy(host, vm, domain)?;
            let written =
                write_both(domain, &change).and_then(|()| homes::keep_policy(host, vm, domain));
            host.subscribers.publish(&HypervisorEvent::Changed(vm));
            written.and_then(|()| stored(domain))
        })
    };
    let stored = host.client.on_storage_once(host, vm, "change a VM's policy", work).await?;
    stored.ok_or(HypervisorError::NoSuchVm(vm))
}

/// An address of an interface that the VM lacks would have no effect.
fn check_addresses(domain: &Domain, change: &PolicyChange) -> Result<(), Failure> {
    let (service, _) = Service::read(|key| Some(change.attributes().get(key)?.as_str()?.into()));
    for (address, mac) in &service.addresses {
        if !networks::interfaces(&domain.xml_desc(0)?)?
            .iter()
            .any(|it| mac.as_ref().is_none_or(|mac| *mac == it.mac))
        {
            return Err(Failure::Refused(format!(
                "it has no such interface for {}; see `virsh domiflist`",
                address.ip()
            )));
        }
    }
    Ok(())
}

/// Refuses `what` for a VM that its policy pins. The pin may be newer than the list that the caller goes by.
pub(crate) async fn refuse_if_pinned(
    host: &Arc<Host>,
    vm: VmId,
    what: &str,
) -> Result<(), HypervisorError> {
    let own = Arc::clone(host);
    let check = move |domain: &Domain| {
        if element(domain)?.is_none()
            && own.records.homes.get(vm).is_some_and(|it| it.policy.is_some())
        {
            homes::keep_policy(&own, vm, domain)?;
        }
        pin(domain)?.map_or(Ok(()), |pin| Err(Failure::Refused(pin.to_string())))
    };
    host.client.ask(vm, what, QUICK, check).await
}

/// The obstacle that the domain's policy raises, if any.
pub(crate) fn pin(domain: &Domain) -> Result<Option<Finding>, Failure> {
    let Some(element) = read(domain, sys::VIR_DOMAIN_AFFECT_CURRENT)? else { return Ok(None) };
    let document = xml::parse(&element)?;
    Ok(obstacles::migrate(document.root_element()).and_then(crate::policy::obstacle))
}

/// The `<policy>` that is in force.
pub(super) fn element(domain: &Domain) -> Result<Option<String>, Failure> {
    read(domain, sys::VIR_DOMAIN_AFFECT_CURRENT)
}

/// Sets it in the live and the persistent definition, as far as the domain has them.
pub(super) fn set_element(domain: &Domain, element: &str) -> Result<(), Failure> {
    let config = if domain.is_persistent()? { sys::VIR_DOMAIN_AFFECT_CONFIG } else { 0 };
    let live = if domain.is_active()? { sys::VIR_DOMAIN_AFFECT_LIVE } else { 0 };
    write(domain, config | live, Some(element))
}

fn stored(domain: &Domain) -> Result<StoredPolicy, Failure> {
    stored_in(read(domain, sys::VIR_DOMAIN_AFFECT_CURRENT)?.as_deref().unwrap_or(EMPTY))
}

fn stored_in(element: &str) -> Result<StoredPolicy, Failure> {
    let policy = parse(element).map_err(|problem| format!("{problem}, so the defaults apply"));
    let document = xml::parse(element)?;
    let root = document.root_element();
    Ok(StoredPolicy::new(policy, obstacles::migrate(root), root.attribute(DEDUPLICATE))
        .with_attributes(|key| root.attribute(&*key.replace('_', "-")).map(String::from)))
}

fn parse(element: &str) -> Result<Policy, String> {
    match xml::parse(element) {
        Ok(it) if it.root_element().has_tag_name("policy") => domain_xml::policy(it.root_element()),
        _ => Err(format!("the metadata {NAMESPACE} is not a <policy>")),
    }
}

/// Each definition is edited by itself, because the two may differ in other attributes.
fn write_both(domain: &Domain, change: &PolicyChange) -> Result<(), Failure> {
    let definitions = [
        (sys::VIR_DOMAIN_AFFECT_CONFIG, domain.is_persistent()?),
        (sys::VIR_DOMAIN_AFFECT_LIVE, domain.is_active()?),
    ];
    let mut edits = Vec::new();
    for (definition, _) in definitions.into_iter().filter(|(_, exists)| *exists) {
        let before = read(domain, definition)?;
        let after = edited(before.as_deref().unwrap_or(EMPTY), change)?;
        edits.push((definition, before, after));
    }
    for (done, (definition, _, after)) in edits.iter().enumerate() {
        let Err(error) = write(domain, *definition, Some(after)) else { continue };
        for (definition, before, _) in &edits[..done] {
            write(domain, *definition, before.as_deref()).map_err(|_| {
                Failure::Refused(format!("{error}; only the persistent definition was changed"))
            })?;
        }
        return Err(error);
    }
    Ok(())
}

fn read(domain: &Domain, definition: u32) -> Result<Option<String>, Failure> {
    match domain.metadata(ELEMENT, Some(NAMESPACE), definition) {
        Err(error) if error.code() == ErrorNumber::NoDomainMetadata.into() => Ok(None),
        element => Ok(Some(element?)),
    }
}

fn write(domain: &Domain, definition: u32, element: Option<&str>) -> Result<(), Failure> {
    durable::set_metadata(domain, (PREFIX, NAMESPACE), element, definition)
}

/// The element with the changed attributes replaced. All other text stays as it is.
fn edited(element: &str, change: &PolicyChange) -> Result<String, Failure> {
    let document = xml::parse(element)?;
    let root = document.root_element();
    if !root.has_tag_name("policy") {
        return Err(Failure::Refused(format!(
            "its metadata {NAMESPACE} is not a <policy>; correct it with `virsh metadata`"
        )));
    }
    let mut text = element.to_owned();
    let last_attribute = root.attributes().next_back().map(|one| one.range().end);
    let after_name = element.find("policy").map_or(0, |at| at + "policy".len());
    let changes = change.attributes().iter().map(|(key, value)| (key.replace('_', "-"), value));
    let changes: BTreeMap<String, &Value> = changes.collect();
    let added: String = changes.iter().filter_map(|(name, value)| attribute(name, value)).collect();
    // From the end to the start, so that the positions stay valid.
    text.insert_str(last_attribute.unwrap_or(after_name), &added);
    for old in root.attributes().rev().filter(|one| changes.contains_key(one.name())) {
        text.replace_range(old.range(), "");
    }
    Ok(text)
}

fn attribute(name: &str, value: &Value) -> Option<String> {
    let text = match value {
        Value::Null => return None,
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => escape(text.as_str()).into_owned(),
        number => number.to_string(),
    };
    Some(format!(" {name}=\"{text}\""))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edit(element: &str, change: Value) -> Result<String, Failure> {
        edited(element, &serde_json::from_value(change).unwrap())
    }

    #[test]
    fn only_the_named_attributes_change() {
        let disk = "<disk target='vdb' storage='shared' priority='1'/>";
        let before =
            format!("<policy priority='x' accept-loss='a' y='\"' group='g'>{disk}</policy>");
        let after = edit(&before, json!({ "priority": 9, "group": null, "post_copy": true }));
        let kept = "accept-loss='a' y='\"'";
        let expect = format!("<policy  {kept}  post-copy=\"yes\" priority=\"9\">{disk}</policy>");
        assert_eq!(after.unwrap(), expect);
        assert!(edit("<other/>", json!({ "priority": 9 })).is_err());
    }

    #[test]
    fn an_opt_out_is_stored_read_and_removed() {
        let before = "<policy priority='9'/>";
        let opted_out = edit(before, json!({ "deduplicate": false })).unwrap();
        assert_eq!(opted_out, "<policy priority='9' deduplicate=\"no\"/>");
        let opted_in = edit(&opted_out, json!({ "deduplicate": true })).unwrap();
        assert_eq!(opted_in, "<policy priority='9' />");
        for (element, deduplicate, priority) in [
            (before, true, 9),
            (&opted_out, false, 9),
            ("<policy priority='9' deduplicate='never'/>", false, 9),
            ("<policy priority='9' dedup='no'/>", false, 50),
            ("<policy xmlns:l='x' l:deduplicate='no'/>", false, 50),
            ("<polcy deduplicate='yes'/>", false, 50),
        ] {
            let stored = stored_in(element).unwrap();
            assert_eq!((stored.deduplicate, stored.policy.priority), (deduplicate, priority));
        }
    }

    #[test]
    fn a_group_is_read_as_it_was_given() {
        let group = "\" migrate=\"never'/><x>&amp; größe";
        let element = edit(EMPTY, json!({ "group": group })).unwrap();
        assert_eq!(parse(&element).unwrap().group.as_deref(), Some(group));
        assert_eq!(xml::parse(&element).unwrap().root_element().attributes().count(), 1);
    }
}
