//! Tells the route hook which guests run on this host, and their addresses.
//!
//! It follows the hypervisor and not Lifeboat's own moves, so it sees every kind of arrival and departure. Each run gets
//! all guests, so a run that was missed or has failed does no lasting harm.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use lifeboat_hypervisor::{Copy, Hypervisor, HypervisorEvent, RunState, VmId, guests::Interface};
use lifeboat_protocol::output::NoticeKind;
use serde::Serialize;
use serde_json::json;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, timeout},
};

use super::{
    context::{Context, Topic},
    hook::process,
};
use crate::config::services::{Routes, ServiceSettings};
use crate::problem;

/// How often the agents are asked, and a failed run is repeated.
const POLL: Duration = Duration::from_secs(5);
/// Puts back the routes that went with a bridge, or were deleted.
const REPEAT: Duration = Duration::from_secs(30);
/// How long an arrival waits for its agent. The next poll gets a later answer.
const AT_ARRIVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Guest {
    id: VmId,
    name: String,
    interfaces: Vec<Routed>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Routed {
    #[serde(flatten)]
    interface: Interface,
    announce: BTreeSet<IpAddr>,
}

type Guests = BTreeMap<VmId, Guest>;

pub(super) async fn run(context: Arc<Context>) {
    let Some(hypervisor) = context.hypervisor.as_deref() else {
        return std::future::pending().await;
    };
    let context = &*context;
    let serve = |routes: Routes| async move {
        let (publish, guests) = watch::channel(None);
        tokio::select! {
            () = follow(hypervisor, &routes, publish) => {}
            () = tell(context, &routes, guests) => {}
        }
    };
    let part = |settings: &ServiceSettings| settings.routes.clone();
    context.while_configured(part, serve, || _ = context.clear(Topic::Routes)).await;
}

/// Publishes nothing until every guest has been seen, so that a restart of the daemon withdraws no route.
async fn follow(
    hypervisor: &dyn Hypervisor,
    routes: &Routes,
    publish: watch::Sender<Option<Guests>>,
) {
    let (mut events, mut polls) = (hypervisor.events(), interval(POLL));
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut guests, mut unseen) = (Guests::new(), None::<BTreeSet<VmId>>);
    let (mut lists, mut looks) = (FuturesUnordered::new(), FuturesUnordered::new());
    // A slow look must not overwrite a later one.
    let (mut started, mut applied) = (0_u64, BTreeMap::new());
    loop {
        let mut due = BTreeMap::new();
        tokio::select! {
            Some(event) = events.recv() => match event {
                HypervisorEvent::Changed(vm) | HypervisorEvent::SourceGone(vm) | HypervisorEvent::GuestResumed(vm) => due = [(vm, AT_ARRIVAL)].into(),
                HypervisorEvent::ProcessExited(vm) => drop((guests.remove(&vm), applied.insert(vm, started))),
                HypervisorEvent::Connected => polls.reset_immediately(),
                _ => {}
            },
            _ = polls.tick(), if lists.is_empty() => lists.push(hypervisor.vms()),
            Some(listed) = lists.next() => if let Ok(vms) = listed {
                let active = vms.iter().filter(|vm| vm.state != RunState::ShutOff).map(|vm| vm.id);
                due.extend(active.chain(guests.keys().copied()).map(|vm| (vm, POLL / 2)));
                unseen.get_or_insert_with(|| due.keys().copied().collect());
            },
            Some((vm, number, found)) = looks.next() => {
                unseen.as_mut().map(|it| it.remove(&vm));
                if let Some(found) = found && applied.get(&vm) < Some(&number) {
                    applied.insert(vm, number);
                    guests.remove(&vm);
                    guests.extend(Option::zip(Some(vm), found));
                }
            }
        }
        for (vm, patience) in due {
            started += 1;
            looks.push(async move { (vm, started, look(hypervisor, routes, vm, patience).await) });
        }
        if unseen.as_ref().is_some_and(BTreeSet::is_empty)
            && publish.borrow().as_ref() != Some(&guests)
        {
            publish.send_replace(Some(guests.clone()));
        }
    }
}

/// `None` leaves it as it is: a paused guest keeps its routes, and a paused arrival gets none.
async fn look(
    hypervisor: &dyn Hypervisor,
    routes: &Routes,
    id: VmId,
    patience: Duration,
) -> Option<Option<Guest>> {
    match hypervisor.look(id).await.ok()? {
        Copy::Running => {}
        Copy::Paused | Copy::Switching | Copy::Incoming => return None,
        _ => return Some(None),
    }
    let (name, interfaces) = hypervisor.guests()?.interfaces(id, patience).await.ok()?;
    let routed = |interface: Interface| {
        let known =
            if interface.declared.is_empty() { &interface.reported } else { &interface.declared };
        let announce = known
            .iter()
            .map(|it| it.ip())
            .filter(|ip| routes.prefixes.iter().any(|it| it.contains(ip)))
            .collect();
        Routed { interface, announce }
    };
    Some(Some(Guest { id, name, interfaces: interfaces.into_iter().map(routed).collect() }))
}

fn warn_of_lost_routes(context: &Context, before: &Guests, now: &Guests) {
    let has_route = |guest: &Guest| guest.interfaces.iter().any(|it| !it.announce.is_empty());
    let is_declared =
        |guest: &Guest| guest.interfaces.iter().any(|it| !it.interface.declared.is_empty());
    for Guest { name, .. } in now
        .values()
        .filter(|it| is_declared(it) && !has_route(it) && before.get(&it.id).is_some_and(has_route))
    {
        context.event(NoticeKind::Failed, problem!(NetworkSeparate, "{name} has lost its host route, since it has no address inside routes.prefixes; see `lifeboat policy`"));
    }
}

async fn tell(context: &Context, routes: &Routes, mut published: watch::Receiver<Option<Guests>>) {
    let mut told = Guests::new();
    loop {
        let pause = if context.has(Topic::Routes) { POLL } else { REPEAT };
        // It runs again either way.
        let _ = timeout(pause, published.changed()).await;
        let Some(guests) = published.borrow_and_update().clone() else { continue };
        let only_in = |one: &Guests, other: &Guests| {
            json!(Vec::from_iter(one.values().filter(|it| !other.contains_key(&it.id))))
        };
        let payload = json!({
            "event": "guests",
            "host": context.host,
            "guests": Vec::from_iter(guests.values()),
            "arrived": only_in(&guests, &told),
            "departed": only_in(&told, &guests),
        });
        match process::run(&routes.hook, &context.daemon.socket, format!("{payload}\n").as_bytes())
            .await
        {
            Ok(()) => {
                context.clear(Topic::Routes);
                warn_of_lost_routes(context, &told, &guests);
                told = guests;
            }
            Err(why) => {
                let text = problem!(
                    HookFailed,
                    "the route hook of {} failed, and will be retried: {why}; fix {}",
                    context.host,
                    routes.hook.program.display()
                );
                context.raise(Topic::Routes, text);
            }
        }
    }
}
