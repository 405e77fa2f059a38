//! Chooses the bridge that a [`Port`] joins away from its home.

use ipnet::IpNet;
use quick_xml::escape::escape;

use crate::{
    VmId,
    libvirt::{
        host::switches,
        needs::{
            ties::{Port, Ties},
            wiring::Wiring,
        },
    },
    preflight::{Finding, Mapping},
};

const LEFT_BEHIND: &str = "security groups, DHCP, the metadata service, floating addresses and tenant overlays do not travel";

/// The names that `ports` in a mapping may have for a port, from the most specific.
fn keys(port: &Port, mapping: &Mapping) -> Vec<String> {
    let has_address = |subnet: &IpNet| port.addresses.iter().any(|it| subnet.contains(it));
    let subnets =
        mapping.ports.keys().filter_map(|key| Some((key.parse().ok().filter(has_address)?, key)));
    let subnet = subnets.max_by_key(|(subnet, _)| subnet.prefix_len()).map(|(_, key)| key);
    let all = [Some(&port.mac), subnet, port.plug.network.as_ref(), port.plug.bridge.as_ref()];
    all.into_iter().flatten().cloned().collect()
}

/// `None` if libvirt connects it as it is. `site` is this host's.
pub(super) fn connect(
    port: &Port,
    ties: &Ties,
    site: &str,
    mapping: &Mapping,
    findings: &mut Vec<Finding>,
) -> Option<Wiring> {
    let (keys, mac, plug) = (keys(port, mapping), &port.mac, &port.plug);
    let mapped = keys.iter().find_map(|key| mapping.ports.get(key));
    if mapped.is_none() && ties.at.site == site && !port.is_tap() {
        return None;
    }
    let subnet = port.addresses.first().map(|_| "SUBNET".to_owned());
    let key = subnet.or(keys.last().cloned()).unwrap_or_default();
    let fix =
        format!("choose its bridge with `lifeboat config set mapping.{site}.ports.{key}=BRIDGE`");
    let known_as = String::from_iter(port.addresses.iter().map(|it| format!(" ({it})")));
    let (bridge, vlan) = match (mapped, &plug.bridge) {
        (Some(to), _) => {
            to.split_once(':').map_or((&**to, None), |(to, tag)| (to, tag.parse().ok()))
        }
        (None, Some(_)) if plug.has_firewall => {
            let problem =
                format!("its interface {mac}{known_as} has a firewall, and {LEFT_BEHIND}");
            findings.push(Finding::blocker(
                "port-unmapped",
                problem,
                format!("to do without them, {fix}"),
            ));
            return None;
        }
        (None, Some(own)) => {
            (&**mapping.bridges.get(own).unwrap_or(own), plug.vlan.filter(|_| port.is_tap()))
        }
        (None, None) => {
            let problem = format!(
                "its interface {mac}{known_as} is on no bridge, so it would arrive unconnected"
            );
            findings.push(Finding {
                blocks: ties.manager.is_some(),
                ..Finding::blocker("port-unmapped", problem, fix)
            });
            return None;
        }
    };
    if ties.manager.is_some() && (port.is_tap() || plug.has_firewall) {
        findings.push(Finding::warning(
            "network-differs",
            format!("its interface {mac}{known_as} joins the bridge {bridge}, and {LEFT_BEHIND}"),
            "provide there what the guest needs of them",
        ));
    }
    let is_open_vswitch = switches::is_open_vswitch(bridge);
    (mapped.is_some() || port.is_tap() || is_open_vswitch != plug.is_open_vswitch).then(|| Wiring {
        is_partial: mapped.is_none(),
        ..on_bridge(port, bridge, vlan, is_open_vswitch)
    })
}

fn on_bridge(port: &Port, bridge: &str, vlan: Option<u16>, is_open_vswitch: bool) -> Wiring {
    let mut elements = format!("<source bridge='{}'/>", escape(bridge));
    if is_open_vswitch {
        let id = port.plug.identity.get("iface-id").and_then(|it| it.parse::<VmId>().ok());
        let id = id.map(|it| format!("<parameters interfaceid='{it}'/>")).unwrap_or_default();
        elements += &format!("<virtualport type='openvswitch'>{id}</virtualport>");
    }
    elements.extend(vlan.map(|it| format!("<vlan><tag id='{it}'/></vlan>")));
    // A manager's addresses for a port are found by that name.
    let name = port
        .device
        .as_ref()
        .filter(|it| it.starts_with("tap") && !port.addresses.is_empty() || port.is_tap());
    elements.extend(name.map(|it| format!("<target dev='{}'/>", escape(it))));
    Wiring { kind: "bridge".into(), elements, ..Wiring::default() }
}

/// A blocker if a tap's original bridge is gone.
pub(super) fn check_home(port: &Port) -> Option<Finding> {
    let bridge = port.plug.bridge.as_ref().filter(|it| port.is_tap() && !switches::exists(it))?;
    Some(Finding::blocker(
        "bridge-missing",
        format!(
            "the destination lacks the bridge {bridge}, which its interface {} was on",
            port.mac
        ),
        "start the manager's services there, or create it",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::needs::ties::{Mark, Plug};

    fn outcome(plug: Plug, ports: &[(&str, &str)]) -> (String, Vec<String>) {
        let port = Port {
            mac: "fa:16".into(),
            wiring: Wiring { kind: "ethernet".into(), ..Wiring::default() },
            addresses: vec!["192.0.2.9".parse().unwrap()],
            plug,
            ..Port::default()
        };
        let at = Mark { site: "a".into(), host: "a1".into() };
        let ties = Ties { at, manager: Some("Nova".into()), ..Ties::default() };
        let ports = ports.iter().map(|(from, to)| ((*from).into(), (*to).into())).collect();
        let mapping = Mapping {
            ports,
            bridges: [("br-int".into(), "br1".into())].into(),
            ..Mapping::default()
        };
        let mut findings = Vec::new();
        let wiring = connect(&port, &ties, "b", &mapping, &mut findings).unwrap_or_default();
        (wiring.elements, findings.into_iter().filter(|it| it.blocks).map(|it| it.code).collect())
    }

    #[test]
    fn a_firewall_is_dropped_only_by_a_mapping_of_the_port_and_the_most_specific_applies() {
        let plain = Plug { bridge: Some("br-int".into()), vlan: Some(7), ..Plug::default() };
        let guarded = Plug { has_firewall: true, network: Some("net".into()), ..plain.clone() };
        let on = |bridge: &str, vlan: &str| (format!("<source bridge='{bridge}'/>{vlan}"), vec![]);
        let blocked = (String::new(), vec!["port-unmapped".to_owned()]);
        assert_eq!(outcome(plain, &[]), on("br1", "<vlan><tag id='7'/></vlan>"));
        assert_eq!(outcome(guarded.clone(), &[("198.51.100.0/24", "x")]), blocked);
        assert_eq!(outcome(Plug::default(), &[]), blocked);
        let all = [
            ("br-int", "v"),
            ("net", "w"),
            ("192.0.0.0/8", "x"),
            ("192.0.2.0/24", "y"),
            ("fa:16", "z"),
        ];
        for count in 1..=all.len() {
            assert_eq!(outcome(guarded.clone(), &all[..count]), on(all[count - 1].1, ""));
        }
        assert_eq!(outcome(guarded, &[("net", "w:9")]), on("w", "<vlan><tag id='9'/></vlan>"));
    }
}
