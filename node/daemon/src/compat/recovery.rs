//! Recovery beside hosts that keep no ownership records. They announce recoveries as [claims](super::claims).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use lifeboat_protocol::{
    NodeId,
    ownership::{OlderClaim, RecoveryOrder},
};
use tokio::{sync::watch, task::spawn_blocking};

use super::claims::{Claim, Claims};
use crate::drivers::{
    decider::Decider,
    decider::RECONCILE_EVERY,
    hypervisor::convert,
    replicas::{ANSWER_WITHIN, Recovered, Request, ask},
    requests::{Client, RequestError},
};

const GAP: Duration = Duration::from_secs(1);

/// Asks each host that becomes reachable for the claims that fence this one, until the protocol has taken them all.
pub(crate) async fn import(
    client: &Client,
    decider: &Decider,
    store: &Arc<Claims>,
    reachable: watch::Receiver<BTreeSet<String>>,
) {
    let mut answers = BTreeMap::<String, Vec<Claim>>::new();
    let mut news = decider.news();
    loop {
        let hosts = reachable.borrow().clone();
        answers.retain(|host, _| hosts.contains(host));
        let due = hosts.iter().filter(|host| answers.get(*host).is_none_or(|it| !it.is_empty()));
        let asked = due.map(|host| {
            let ids = answers.get(host).into_iter().flatten().map(|claim| claim.id);
            let request =
                Request::Claims { settled: ids.filter(|id| store.is_settled(*id)).collect() };
            async move {
                Some((host, ask::<Vec<Claim>>(client, host, request, ANSWER_WITHIN).await.ok()?))
            }
        });
        for (host, claims) in join_all(asked).await.into_iter().flatten() {
            let open = claims.iter().filter(|claim| !store.is_settled(claim.id)).map(|it| {
                OlderClaim::new(
                    it.id,
                    convert::vm_id(it.vm),
                    NodeId::of(&it.source),
                    it.target.clone(),
                    it.completed,
                )
            });
            let (from, open) = (NodeId::of(host), open.collect());
            decider.set_older_claims(from, open).await;
            answers.insert(host.clone(), claims);
        }
        let is_done = hosts.iter().all(|host| answers.get(host).is_some_and(Vec::is_empty));
        news.next_within(GAP, if is_done { RECONCILE_EVERY } else { GAP }).await;
        let settled = decider.read(|node, _| node.settled_older_claims()).await;
        let settled: Vec<u64> = settled.into_iter().filter(|id| !store.is_settled(*id)).collect();
        if !settled.is_empty() {
            let store = Arc::clone(store);
            // After a failure the protocol reports them again.
            let _ = spawn_blocking(move || store.settle(&settled)).await;
        }
    }
}

/// What the operator of an older host has confirmed. Its lost hosts hold every VM that it offers to recover.
pub(crate) fn order(claim: &Claim) -> RecoveryOrder {
    let mut order = RecoveryOrder::new(convert::vm_id(claim.vm), &claim.name, &claim.source);
    order.without = claim.fences.iter().map(|host| NodeId::of(host)).collect();
    order.is_not_held = true;
    order
}

/// Runs a recovery while all `hosts` have its claim. `may_withdraw`: a refusal proves that nothing is defined.
pub(crate) async fn announced(
    client: &Client,
    hosts: &[&String],
    claim: Claim,
    may_withdraw: bool,
    recovery: impl Future<Output = Result<Recovered, RequestError>>,
) -> Result<Recovered, RequestError> {
    let recovered = async {
        // The first host decides between two recoveries at once.
        for some in hosts.split_at_checked(1).map(<[_; 2]>::from).unwrap_or_default() {
            tell(client, some, || Request::Claim(claim.clone())).await?;
        }
        recovery.await
    };
    let recovered = recovered.await;
    // A claim that stays open keeps the VM fenced.
    let _ = match &recovered {
        Ok(_) => {
            tell(client, hosts, || Request::Claim(Claim { completed: true, ..claim.clone() })).await
        }
        Err(RequestError::Refused(_)) if may_withdraw => {
            tell(client, hosts, || Request::Withdraw { id: claim.id }).await
        }
        Err(_) => Ok(()),
    };
    recovered
}

async fn tell(
    client: &Client,
    hosts: &[&String],
    request: impl Fn() -> Request,
) -> Result<(), RequestError> {
    join_all(hosts.iter().map(|host| ask::<()>(client, host, request(), ANSWER_WITHIN)))
        .await
        .into_iter()
        .collect()
}
