//! Looks at the bridges and Open vSwitch ports of this host, and plugs taps in.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use crate::{
    files::at,
    libvirt::needs::ties::{Plug, Port},
};

/// The `external_ids` that a manager sets. The others are the state of an agent.
const IDENTITY: [&str; 5] = ["iface-id", "iface-status", "attached-mac", "vm-uuid", "vm-id"];
/// Neutron's agent drops this VLAN, and replaces it with that of the port's network.
const DEAD_VLAN: u16 = 4095;
const TIMEOUT: &str = "--timeout=3";

fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let output = Command::new(program).args(arguments).output().map_err(at(program.as_ref()))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

fn device(name: &str) -> PathBuf {
    Path::new("/sys/class/net").join(name)
}

pub(crate) fn exists(name: &str) -> bool {
    device(name).exists()
}

pub(crate) fn is_open_vswitch(bridge: &str) -> bool {
    exists(bridge)
        && !device(bridge).join("bridge").exists()
        && run("ovs-vsctl", &[TIMEOUT, "--", "br-exists", bridge]).is_ok()
}

/// What a device is plugged into, if anything. Only with `seeks_firewall` are the host's rules read.
pub(crate) fn observe(name: &str, seeks_firewall: bool) -> Option<Plug> {
    let master = device(name).join("master");
    if master.join("bridge").exists() {
        let bridge: String = master.read_link().ok()?.file_name()?.to_string_lossy().into();
        let has_firewall = seeks_firewall
            && (bridge.starts_with("qbr")
                || run("iptables-save", &[]).is_ok_and(|rules| has_rules(&rules, name)));
        return Some(Plug { bridge: Some(bridge), has_firewall, ..Plug::default() });
    }
    let commands = [
        &[TIMEOUT, "--format=json", "--", "iface-to-br", name][..],
        &["--", "--columns=external_ids", "list", "Interface", name],
        &["--", "--columns=tag,other_config", "list", "Port", name],
    ];
    let mut plug = parse(&run("ovs-vsctl", &commands.concat()).ok()?)?;
    plug.has_firewall = seeks_firewall && (plug.has_firewall || has_flows(plug.bridge.as_ref()?));
    Some(plug)
}

/// Whether a bridge has more than the one flow of a plain switch. True if that cannot be read.
fn has_flows(bridge: &str) -> bool {
    let versions = "--protocols=OpenFlow10,OpenFlow13,OpenFlow15";
    let summary = run("ovs-ofctl", &[TIMEOUT, versions, "dump-aggregate", bridge]);
    !summary.is_ok_and(|it| it.split_whitespace().any(|word| word == "flow_count=1"))
}

/// libvirt's own network filters travel with the definition.
fn has_rules(rules: &str, name: &str) -> bool {
    let mut lines = rules.lines().filter(|it| !it.contains("libvirt"));
    lines.any(|line| line.split(' ').any(|word| word == name))
}

/// The answers to the three commands of [`observe`].
fn parse(answers: &str) -> Option<Plug> {
    let mut lines = answers.lines();
    let bridge = lines.next()?.to_owned();
    let mut row = || Some(serde_json::from_str::<Value>(lines.next()?).ok()?["data"][0].take());
    let (interface, port) = (row()?, row()?);
    let map = |column: &Value| -> BTreeMap<String, String> {
        let pairs: Vec<(String, String)> =
            serde_json::from_value(column[1].clone()).unwrap_or_default();
        pairs.into_iter().collect()
    };
    let (mut identity, network) = (map(&interface[0]), map(&port[1]).remove("net_uuid"));
    let has_firewall = network.is_some() || identity.contains_key("ovn-installed");
    identity.retain(|key, _| IDENTITY.contains(&&**key));
    let vlan = port[0].as_u64().and_then(|it| it.try_into().ok());
    Some(Plug {
        bridge: Some(bridge),
        is_open_vswitch: true,
        identity,
        vlan,
        network,
        has_firewall,
    })
}

/// Does for a tap what its manager does before libvirt starts QEMU. Can be repeated.
pub(crate) fn prepare(port: &Port) -> io::Result<()> {
    let Some(name) = port.device.as_deref().filter(|_| port.is_tap()) else { return Ok(()) };
    if port.is_precreated && !exists(name) {
        run("ip", &["tuntap", "add", "dev", name, "mode", "tap"])?;
        run("ip", &["link", "set", "dev", name, "up"])?;
    }
    let Plug { bridge: Some(bridge), is_open_vswitch: true, identity, vlan, network, .. } =
        &port.plug
    else {
        return Ok(());
    };
    let tag = network.as_ref().map(|_| DEAD_VLAN).or(*vlan).map(|it| format!("tag={it}"));
    let ids = identity.iter().map(|(key, it)| format!("external_ids:{key}={}", Value::from(&**it)));
    let ids = Vec::from_iter(ids);
    // Open vSwitch takes the tap as soon as that exists.
    let mut arguments = vec![TIMEOUT, "--no-wait", "--", "--may-exist", "add-port", bridge, name];
    arguments.extend(tag.as_deref());
    arguments.extend(["--", "set", "Interface", name].into_iter().filter(|_| !ids.is_empty()));
    arguments.extend(ids.iter().map(String::as_str));
    run("ovs-vsctl", &arguments).map(drop)
}

/// Brings a tap up, and plugs it into its Linux bridge, once libvirt has created it. Can be repeated.
pub(crate) fn attach(port: &Port) -> io::Result<()> {
    match (&port.device, &port.plug.bridge) {
        // With Open vSwitch's userspace datapath, a new tap is sometimes left down.
        (Some(name), Some(_)) if port.is_tap() && port.plug.is_open_vswitch => {
            run("ip", &["link", "set", "dev", name, "up"]).map(drop)
        }
        (Some(name), Some(bridge)) if port.is_tap() && !device(name).join("master").exists() => {
            run("ip", &["link", "set", "dev", name, "master", bridge, "up"]).map(drop)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_of_neutrons_agent_has_a_firewall_and_keeps_only_its_identity() {
        let answers = |tag: &str, config: &str| {
            format!(
                "br-int\n{{\"data\":[[[\"map\",[[\"iface-id\",\"7\"],[\"other\",\"x\"]]]]]}}\n\
                 {{\"data\":[[{tag},[\"map\",[{config}]]]]}}"
            )
        };
        let plain = parse(&answers(r#"["set",[]]"#, "")).unwrap();
        assert_eq!((plain.vlan, plain.has_firewall), (None, false));
        assert_eq!(plain.identity, [("iface-id".into(), "7".into())].into());
        let wired = parse(&answers("3", r#"["net_uuid","n"]"#)).unwrap();
        assert_eq!(
            (wired.vlan, wired.network.as_deref(), wired.has_firewall),
            (Some(3), Some("n"), true)
        );
    }

    #[test]
    fn only_a_managers_rules_for_that_tap_count() {
        let rules = "-A libvirt-in -m physdev --physdev-in vnet1 -g FI-vnet1\n-A BF-br -m physdev --physdev-in vnet12 -j i-2-3";
        assert_eq!(["vnet1", "vnet12"].map(|it| has_rules(rules, it)), [false, true]);
    }
}
