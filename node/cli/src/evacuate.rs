//! `lifeboat evacuate`: the plan, the question, the start, and following it to the end.

use serde_json::json;

use super::args::EvacuateArgs;
use super::connect::Daemon;
use super::failure::Failure;
use super::follow::{self, Interrupt};
use super::output::{ask, can_ask, print, print_json_line, remark};
use super::plan;
use super::status::differences;
use crate::api::checks::CheckedPlan;
use crate::api::steering::Choices;
use crate::api::{PlanInfo, Request, Started};
use crate::problem;
use crate::render::words;

/// Shows the plan, asks, starts, follows.
pub(super) async fn run(
    daemon: &Daemon,
    args: &EvacuateArgs,
    choices: &Choices,
) -> Result<(), Failure> {
    if !args.yes && !can_ask() {
        // Terms that cannot be meant are worth more words than a missing terminal.
        let _: PlanInfo = daemon.ask(&choices.added_to(&Request::Plan(args.terms.terms()))).await?;
        return Err(Failure::Usage(
            "no terminal to confirm on, so nothing was started; add --yes, or preview with \
             `lifeboat plan`"
                .to_owned(),
        ));
    }
    // A plan that cannot be had must not hold up what was wanted without asking.
    let plan = show_plan(daemon, args, choices).await;
    if !args.yes {
        if let Err(error) = plan {
            return Err(error);
        }
        if !ask("\nStart this evacuation?")? {
            return Err(Failure::NotDone(problem!(
                NotConfirmed,
                "not confirmed; nothing was started"
            )));
        }
    }
    let mut interrupt = Interrupt::catch()?;
    let started: Started =
        daemon.ask(&choices.added_to(&Request::Evacuate(args.terms.terms()))).await?;
    match &plan {
        Ok(plan) => remarks(plan, &started).iter().for_each(|text| remark(text)),
        Err(error) => remark(&format!("Cannot show the plan: {error}")),
    }
    let id = &started.id;
    let told = match args.client.json {
        true => print_json_line(&json!({ "started": started })),
        false => print(&format!("\nEvacuation {id} started.")),
    };
    told.map_err(|failure| follow::unread(id, failure))?;
    if !args.detach {
        return follow::to_the_end(daemon, id, args.client.json, interrupt).await.map(drop);
    }
    if !args.client.json {
        print(&format!(
            "`lifeboat status` shows it, `lifeboat report --follow {id}` follows it, `lifeboat \
             cancel {id}` ends it."
        ))?;
    }
    let all = tokio::select! {
        all = differences::settled(daemon) => all?,
        () = interrupt.came() => differences::current(daemon).await?,
    };
    differences::refuse(&all, &format!("evacuation {id} has started but may leave VMs behind"))
}

async fn show_plan(
    daemon: &Daemon,
    args: &EvacuateArgs,
    choices: &Choices,
) -> Result<PlanInfo, Failure> {
    // The quick plan: a slow host must not delay an evacuation.
    let mut plan: CheckedPlan =
        daemon.ask(&choices.added_to(&Request::Plan(args.terms.terms()))).await?;
    plan.differences = differences::current(daemon).await?;
    if args.client.json {
        print_json_line(&json!({ "plan": plan::json(&plan) }))?;
    } else {
        print(&plan::render(&plan, args.terms.deadline))?;
    }
    Ok(plan.plan)
}

/// What the one who started it should know.
fn remarks(plan: &PlanInfo, started: &Started) -> Vec<String> {
    let mut remarks = Vec::new();
    if !plan.silent.is_empty() {
        remarks.push(words::learn_later(&plan.silent));
    }
    if let Some(id) = &started.merged_into {
        remarks.push(format!(
            "Merged into evacuation {id}, which has the same sources and destinations. To \
             stop, cancel both."
        ));
    }
    remarks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_said_who_does_not_know_and_who_moves_the_vms() {
        let mut started = Started { id: "8".to_owned(), merged_into: None };
        assert!(remarks(&PlanInfo::default(), &started).is_empty());
        started.merged_into = Some("7".to_owned());
        let plan = PlanInfo { silent: vec!["a1".to_owned()], ..PlanInfo::default() };
        let said = remarks(&plan, &started);
        assert!(said[0].ends_with("when they reconnect: a1"), "{said:?}");
        assert!(said[1].starts_with("Merged into evacuation 7,"), "{said:?}");
    }
}
