//! `lifeboat replicas`: the standby replicas of all hosts.

use clap::Args;
use lifeboat_present::cluster::few_of_each;

use super::{
    origins,
    overview::{PATIENT, evacuation_times},
    request,
};
use crate::{
    api::replicas::{ReplicaRequest, Replicas},
    args::{ClientArgs, values::name},
    connect::Daemon,
    failure::Failure,
    legible, names,
    output::{print, print_json},
    problem,
    problem::Problem,
    render::{
        problems::with_problems,
        replicas::{evacuation_time, problems, replica_table, warnings},
    },
};

const HELP: &str = "\
Examples:
  lifeboat replicas
  lifeboat replicas --json | jq -r '.replicas[] | select(.overdue) | .name'

AGE is the age of the recovery point: a recovery would lose the writes since. A replica is overdue after two \
intervals and a minute. PENDING estimates what the next round has to go through. TESTED is when `recover --test` last passed. The evacuation times are those of a plan \
without destination checks.

Below the table stand the interval and the retention of the VMs, each with where it comes from: given for the VM, the \
file of its host, its site, the cluster, or the default.

States:
  idle         the next round is not due yet
  waiting      a round waits for its turn, a retry, the replica's host or the end of an evacuation
  replicating  a round is in progress
  detached     the VM's host did not answer, or no longer protects it

Exit status:
  0  the list was printed, even if replicas are overdue
  1  no daemon answers
  2  invalid arguments or configuration";

/// List the standby replicas and their ages.
#[derive(Debug, Args)]
#[command(after_long_help = HELP)]
pub(crate) struct ReplicasArgs {
    /// Only these VMs, by name, UUID or a pattern such as 'web*'.
    #[arg(value_name = "VM", value_parser = name)]
    pub(super) vms: Vec<String>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(daemon: &Daemon, args: &ReplicasArgs) -> Result<(), Failure> {
    let mut all: Replicas = request(daemon, &ReplicaRequest::Replicas { local: false }).await?;
    if !args.vms.is_empty() {
        let listed = all.replicas.iter().map(|it| (&it.id, &it.name));
        names::refuse_unlisted(
            &args.vms,
            listed,
            "with a replica; `lifeboat replicas` lists them",
        )?;
        all.replicas.retain(|it| names::is_selected(&args.vms, &it.id, &it.name));
    }
    let mut problems: Vec<Problem> = problems(&all.replicas).collect();
    if !all.unreachable.is_empty() {
        problems.push(problem!(
            HostUnreachable,
            "the list may be incomplete, without an answer from {}; run `lifeboat doctor` there",
            legible::name(&all.unreachable.join(", "))
        ));
    }
    let times = evacuation_times(daemon, PATIENT).await;
    if args.client.json {
        let mut value = with_problems(&all, &problems);
        value["evacuation_times"] = serde_json::json!(times);
        return print_json(&value);
    }
    let mut parts = vec![match all.replicas.is_empty() {
        true => "No replicas. To create one: `lifeboat protect VM --to SITE`.".to_owned(),
        false => replica_table(&all.replicas),
    }];
    parts.extend(origins::section(&all.replicas));
    let problems = few_of_each(problems, "lifeboat replicas --json");
    parts.extend(Problem::join(&problems, "\n! ").map(|all| format!("! {all}")));
    parts.extend(all.replicas.iter().flat_map(warnings).reduce(|all, one| all + "\n" + &one));
    if !times.is_empty() {
        parts.push(times.iter().map(evacuation_time).collect::<Vec<_>>().join("\n"));
    }
    print(&parts.join("\n\n"))
}
