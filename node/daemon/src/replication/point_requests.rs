//! Serves the requests about this host's earlier recovery points and test copies.

use std::time::Duration;

use data_encoding::BASE64;
use lifeboat_hypervisor::points::Points;
use lifeboat_protocol::message::VmState;
use serde_json::{Value, json};

use crate::{
    drivers::{
        decider::{Decider, RECONCILE_EVERY},
        requests::RequestError,
        standby::PointRequest as Request,
    },
    test_results::Screen,
};

const GAP: Duration = Duration::from_millis(500);

pub(crate) async fn serve(
    points: &dyn Points,
    decider: &Decider,
    request: Request,
) -> Result<Value, RequestError> {
    Ok(match request {
        Request::List { vm } => json!(points.list(vm).await?),
        Request::Delete { vm } => json!(points.delete(vm).await?),
        Request::Export { vm, at_ms } => json!(points.export(vm, at_ms).await?),
        Request::CheckRecovery { vm, kept, at_ms, replaces } => {
            json!(points.check_recovery_at(vm, kept, at_ms, replaces).await?)
        }
        Request::PlanTest { vm, kept, at_ms } => json!(points.plan_test(vm, kept, at_ms).await?),
        Request::StartTest { .. } if is_evacuating(decider).await => {
            return Err(RequestError::failed(
                "an evacuation has VMs to move; wait for it, or cancel it",
            ));
        }
        Request::StartTest { run, vm, kept, at_ms, keep } => {
            json!(points.start_test(run, vm, kept, at_ms, keep).await?)
        }
        Request::RenewTest { run } => json!(points.renew_test(run)),
        Request::CheckTest { vm, .. } => json!(points.check_test(vm).await?),
        Request::TestConsole { vm } => {
            let console = points.test_console(vm).await?;
            json!(Screen { png: console.png.map(|it| BASE64.encode(&it)), serial: console.serial })
        }
        Request::EndTest { vm, run } => json!(points.end_test(vm, run).await?),
    })
}

async fn is_evacuating(decider: &Decider) -> bool {
    decider
        .read(|node, now| {
            node.vms_view(now).iter().any(|it| it.heard && it.vm.state != VmState::Resting)
        })
        .await
}

/// Removes the test copies as soon as a VM has to move, since their memory could keep it from being placed here.
pub(super) async fn give_way(points: Option<&dyn Points>, decider: &Decider) {
    let Some(points) = points else { return std::future::pending().await };
    let mut news = decider.news();
    loop {
        // Another host's VMs may have to move without any news here.
        news.next_within(GAP, if points.tested().is_empty() { RECONCILE_EVERY } else { GAP }).await;
        if !points.tested().is_empty() && is_evacuating(decider).await {
            for vm in points.tested() {
                let result = points.end_test(vm, None).await;
                tracing::info!(%vm, ?result, "a test copy gives way to an evacuation");
            }
        }
    }
}
