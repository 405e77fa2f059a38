//! The test copies' networks. Each is a bridge in a network namespace that has no other interface, so a copy reaches
//! neither a production network nor its host. `dnsmasq` there gives each copy its known address.

use std::{
    fs, io,
    net::IpAddr,
    os::fd::AsFd,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use ipnet::IpNet;
use rustix::{
    process::{Pid, Signal, kill_process},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

use crate::{
    files::at,
    guests::{Address, Interface},
    libvirt::host::guests,
};

const BRIDGE: &str = "test";

fn handle(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

/// No word of `arguments` comes from a definition unchecked.
fn ip(arguments: &str) -> io::Result<String> {
    let output = Command::new("ip")
        .args(arguments.split_whitespace())
        .output()
        .map_err(at("ip (from iproute2)".as_ref()))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into()),
        false => Err(io::Error::other(format!(
            "ip {arguments}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
    }
}

/// Moves a paused copy's tap device into a namespace. `all` are the interfaces there, its own included.
pub(super) fn attach(namespace: &str, tap: &str, all: &[Interface]) -> io::Result<()> {
    if !handle(namespace).exists() {
        ip(&format!("netns add {namespace}"))?;
        // A bridge without an address of its own changes it with its ports.
        ip(&format!(
            "-n {namespace} link add name {BRIDGE} address 02:00:00:00:00:fe up type bridge"
        ))?;
    }
    ip(&format!("link set dev {tap} netns {namespace}"))?;
    ip(&format!("-n {namespace} link set dev {tap} master {BRIDGE} up"))?;
    ip(&format!("-n {namespace} address flush dev {BRIDGE} scope global"))?;
    let mut leases = String::new();
    for interface in
        all.iter().filter(|it| it.mac.chars().all(|sign| sign == ':' || sign.is_ascii_hexdigit()))
    {
        if let Some(address) = addresses(interface).find(|it| it.ip().is_ipv4()) {
            let subnet = join_subnet(namespace, *address, all)?;
            leases += &format!(
                " --dhcp-range={},static,{} --dhcp-host={},{}",
                subnet.network(),
                subnet.netmask(),
                interface.mac,
                address.ip()
            );
        }
    }
    stop_dhcp(namespace)?;
    let options = "--conf-file=/dev/null --pid-file --port=0 --leasefile-ro --dhcp-authoritative --no-ping --bind-interfaces";
    if !leases.is_empty()
        && let Err(error) = ip(&format!("netns exec {namespace} dnsmasq {options} {leases}"))
    {
        tracing::warn!(%error, "test copies get no address by DHCP; install dnsmasq");
    }
    Ok(())
}

fn addresses(interface: &Interface) -> impl Iterator<Item = &Address> {
    interface.declared.iter().chain(&interface.reported)
}

/// Gives the bridge the last address of a guest's subnet that no copy is known to have.
fn join_subnet(namespace: &str, guest: Address, all: &[Interface]) -> io::Result<IpNet> {
    let subnet = IpNet::new(guest.ip(), guest.0.prefix_len().min(guest.0.max_prefix_len() - 3))
        .unwrap_or(guest.0);
    let is_free =
        |own: &IpAddr| all.iter().flat_map(addresses).chain([&guest]).all(|it| it.ip() != *own);
    let own = subnet
        .hosts()
        .rfind(is_free)
        .ok_or_else(|| io::Error::other(format!("{subnet} has no free address")))?;
    let at_once = if own.is_ipv6() { "nodad" } else { "" };
    ip(&format!(
        "-n {namespace} address replace {own}/{} dev {BRIDGE} {at_once}",
        subnet.prefix_len()
    ))
    .map(|_| subnet)
}

pub(super) fn connect(
    namespace: &str,
    address: Address,
    port: u16,
    all: &[Interface],
) -> io::Result<()> {
    join_subnet(namespace, address, all)?;
    let file = fs::File::open(handle(namespace))?;
    let inside = move || {
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
        guests::connect(address, port)
    };
    thread::Builder::new()
        .name("test-check".into())
        .spawn(inside)?
        .join()
        .expect("connecting does not panic")
}

/// An operator's shell may be in the namespace too.
fn stop_dhcp(namespace: &str) -> io::Result<()> {
    for pid in ip(&format!("netns pids {namespace}"))?.lines() {
        let is_server =
            fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"dnsmasq\n");
        if let Some(pid) = pid.parse().ok().and_then(Pid::from_raw).filter(|_| is_server) {
            // It may have ended.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    Ok(())
}

pub(super) fn remove(namespace: &str) -> io::Result<()> {
    if handle(namespace).exists() {
        stop_dhcp(namespace)?;
        ip(&format!("netns delete {namespace}"))?;
    }
    Ok(())
}
