//! Finds a guest's addresses, and whether it answers. A silent agent costs one thread, and delays no caller for long.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::Duration,
};

use virt::{domain::Domain, sys};

use super::Host;
use crate::{
    VmId,
    guests::{Address, Check, Interface},
    libvirt::{
        api::{calls, domain::has_agent, failure::Failure, link},
        needs::networks,
        support::lock,
    },
};

pub(crate) const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// For each interface, so that a guest cannot fill a routing table.
const MOST_ADDRESSES: usize = 64;
/// Addresses that one check tries.
const MOST_TRIED: usize = 3;

/// By MAC.
pub(crate) type Addresses = BTreeMap<String, BTreeSet<Address>>;

/// Each agent's last answer, with the number of its QEMU's run.
#[derive(Default)]
pub(crate) struct Answers(Mutex<BTreeMap<VmId, (Option<u32>, Addresses)>>);

/// Also returns whether the agent has answered in time.
pub(crate) fn interfaces(
    host: &Host,
    vm: VmId,
    domain: &Domain,
    patience: Duration,
) -> Result<(Vec<Interface>, bool), Failure> {
    let live = domain.xml_desc(0)?;
    let has_answered = has_agent(&live)?
        && ask_agent(host, vm).is_some_and(|it| it.recv_timeout(patience).is_ok());
    let known = lock(&host.answers.0).get(&vm).filter(|(run, _)| *run == domain.id()).cloned();
    let mut reported = match known {
        Some((_, addresses)) => addresses,
        None => read(domain, sys::VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_LEASE).unwrap_or_default(),
    };
    let mut all = networks::interfaces(&live)?;
    all.iter_mut().for_each(|it| it.reported = reported.remove(&it.mac).unwrap_or_default());
    Ok((all, has_answered))
}

/// `None` while an earlier question is open.
fn ask_agent(host: &Host, vm: VmId) -> Option<mpsc::Receiver<()>> {
    let question = host.client.open_question(vm, "ask a guest for its addresses").ok()?;
    let (uri, answers, (tell, told)) =
        (host.config.uri.clone(), Arc::clone(&host.answers), mpsc::channel());
    let ask = move || {
        let domain = calls::find(&link::open(&uri).ok()?, vm).ok()??;
        let addresses = read(&domain, sys::VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_AGENT)?;
        lock(&answers.0).insert(vm, (domain.id(), addresses));
        drop(question);
        tell.send(()).ok()
    };
    thread::Builder::new().name("guest-addresses".into()).spawn(ask).ok().map(|_| told)
}

fn read(domain: &Domain, source: u32) -> Option<Addresses> {
    let mut all = Addresses::new();
    for interface in domain.interface_addresses(source, 0).ok()? {
        let known = all.entry(interface.hwaddr.unwrap_or_default().to_lowercase()).or_default();
        let valid = interface
            .addrs
            .iter()
            .filter_map(|it| format!("{}/{}", it.addr, it.prefix).parse::<Address>().ok());
        known.extend(valid.take(MOST_ADDRESSES - known.len()));
    }
    Some(all)
}

/// `connect` gets the index of an interface, one of its addresses and a port. Declared addresses replace all others.
pub(crate) fn judge(
    check: Check,
    (interfaces, has_answered): (&[Interface], bool),
    connect: impl Fn(usize, Address, u16) -> std::io::Result<()>,
) -> Result<(), String> {
    let Check::Tcp(port) = check else {
        return has_answered.then_some(()).ok_or_else(|| "its guest agent does not answer".into());
    };
    let has_declared = interfaces.iter().any(|it| !it.declared.is_empty());
    let all = interfaces.iter().enumerate().flat_map(|(index, it)| {
        (if has_declared { &it.declared } else { &it.reported })
            .iter()
            .map(move |address| (index, *address))
    });
    let mut why =
        "no address of it is known; install a guest agent, or run `lifeboat policy VM --address`"
            .to_owned();
    for (index, address) in all.take(MOST_TRIED) {
        let Err(error) = connect(index, address, port.get()) else { return Ok(()) };
        why = format!("{}: {}", SocketAddr::new(address.ip(), port.get()), error.kind());
    }
    Err(why)
}

pub(crate) fn connect(address: Address, port: u16) -> std::io::Result<()> {
    TcpStream::connect_timeout(&SocketAddr::new(address.ip(), port), ANSWERS_WITHIN).map(drop)
}
