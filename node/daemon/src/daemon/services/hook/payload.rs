//! The JSON that the hook reads. `docs/internals/behaviour/hooks.md` describes it.

use std::time::SystemTime;

use serde_json::{Value, json};

use super::super::client::View;
use crate::api::{EvacuationInfo, EventInfo, compat, recovered::Recovered};

pub(in crate::daemon::services) fn of_evacuation(
    event: &str,
    view: &View,
    evacuation: &EvacuationInfo,
) -> Value {
    let mut payload = common(event, view, Some(evacuation));
    // A destination host, since those survive.
    let first = view.reachable().find(|host| evacuation.to.contains(&host.site));
    let first = first.or_else(|| view.reachable().next());
    payload["primary"] = json!(first.is_none_or(|host| host.name == view.status.node));
    payload
}

pub(in crate::daemon::services) fn of_vm(
    event: &str,
    view: &View,
    cause: &EventInfo,
    name: Option<&str>,
) -> Value {
    let mut evacuations = view.status.evacuations.iter();
    let evacuation = evacuations.find(|one| cause.evacuation.as_ref() == Some(&one.id));
    let mut payload = common(event, view, evacuation);
    payload["vm"] = json!({ "id": cause.vm, "name": name });
    payload["message"] = json!(cause.text);
    payload["code"] = json!(compat::problem(&cause.text).code_name());
    payload
}

pub(in crate::daemon::services) fn of_recovery(
    view: &View,
    cause: &EventInfo,
    vm: &Recovered,
) -> Value {
    let mut payload = of_vm("vm_recovered", view, cause, Some(&vm.name));
    payload["recovery"] = json!(vm);
    payload
}

fn common(event: &str, view: &View, evacuation: Option<&EvacuationInfo>) -> Value {
    let evacuation = evacuation.map(|one| {
        json!({
            "id": one.id,
            "state": one.state,
            "partial": view.partial.contains(&one.id),
            "initiator": one.initiator,
            "from": one.from,
            "to": one.to,
            "vms_arrived": one.vms_arrived,
            "vms_recovered": view.vms_recovered.get(&one.id).unwrap_or(&0),
        })
    });
    json!({
        "event": event,
        "time": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        "host": view.status.node,
        "site": view.status.site,
        "primary": true,
        "evacuation": evacuation,
    })
}
