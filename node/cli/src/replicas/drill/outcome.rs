//! What a test recovery has shown, and what comes next.

use lifeboat_protocol::{codes::Code, shell};

use super::incomplete;
use crate::{
    api::points::{TestInfo, TestOutcome, Tests},
    legible,
    render::{causes::Causes, words::vms},
};

pub(super) fn headline(all: &Tests) -> String {
    let [passed, unverified, failed] =
        [TestOutcome::Passed, TestOutcome::Unverified, TestOutcome::Failed].map(|it| all.count(it));
    let tested = vms(passed + unverified + failed);
    let has = if unverified == 1 { "has" } else { "have" };
    match (passed, unverified, failed) {
        (0, 0, 0) => "No VM was tested.".to_owned(),
        (_, 0, _) => format!("{passed} of {tested} passed."),
        (0, ..) => format!("{unverified} of {tested} booted, but {has} no readiness check."),
        _ => format!(
            "{passed} of {tested} passed, and {unverified} more booted, but {has} no readiness check."
        ),
    }
}

/// The commands that help with the VMs that have not passed, a line for each.
pub(super) fn advice(all: &Tests) -> Vec<String> {
    let unverified = all.vms.iter().filter(|it| it.outcome == TestOutcome::Unverified);
    let unverified = arguments(unverified).map(|names| {
        Code::TestUnverified.tag(format_args!(
            "Without a check, nothing shows that a guest's system came up. To set one, run `lifeboat policy --ready tcp:22 {names}` with a port that is open there, and repeat the test."
        ))
    });
    // A copy that has never started has no console, and a kept one is still there.
    let failed = all.vms.iter().filter(|it| {
        it.outcome == TestOutcome::Failed && it.started_after_ms.is_some() && it.kept.is_none()
    });
    let failed = arguments(failed).map(|names| {
        format!("To look at what did not pass, run `lifeboat recover --test --keep {names}`.")
    });
    let is_good = all.count(TestOutcome::Passed) > 0
        && all.count(TestOutcome::Unverified) + all.count(TestOutcome::Failed) == 0;
    let repeat = is_good.then(|| "Repeat the test at least once a month.".to_owned());
    [unverified, failed, repeat].into_iter().flatten().map(|it| legible::name(&it)).collect()
}

/// These VMs as the last arguments of a command. `None` without any.
fn arguments<'a>(vms: impl Iterator<Item = &'a TestInfo>) -> Option<String> {
    let names = Vec::from_iter(vms.map(|it| &it.name));
    let dashes = if names.iter().any(|it| it.starts_with('-')) { "-- " } else { "" };
    let words = Vec::from_iter(names.iter().map(|it| shell::word(it)));
    (!names.is_empty()).then(|| format!("{dashes}{}", words.join(" ")))
}

/// Each reason and warning once. The [`advice`] explains a missing check.
pub(super) fn notes(all: &Tests) -> Vec<String> {
    let mut causes = Causes::default();
    for vm in &all.vms {
        let reasons = vm.reasons.iter().filter(|it| it.code != Code::TestUnverified);
        reasons.for_each(|it| causes.add(vm.outcome.name(), &vm.name, it));
        vm.warnings.iter().for_each(|it| causes.add("warning", &vm.name, it));
    }
    let unreachable = incomplete(&all.unreachable).map(|text| format!("warning: {text}"));
    let kept = Vec::from_iter(all.vms.iter().filter_map(|it| it.kept.as_deref())).join(", ");
    let kept = (!kept.is_empty())
        .then(|| format!("kept until `lifeboat recover --test --clean`: {}", legible::name(&kept)));
    unreachable.into_iter().chain(causes.notes()).chain(kept).collect()
}

#[cfg(test)]
mod tests {
    use TestOutcome::{Failed, Passed, Skipped, Unverified};

    use super::*;
    use crate::problem;

    fn tests(all: &[(&str, TestOutcome)]) -> Tests {
        let vms = all.iter().map(|(name, outcome)| TestInfo {
            name: (*name).to_owned(),
            outcome: *outcome,
            started_after_ms: Some(0),
            ..TestInfo::default()
        });
        Tests { vms: vms.collect(), ..Tests::default() }
    }

    #[test]
    fn it_ends_with_what_has_happened_and_what_comes_next() {
        let set = |names: &str| {
            format!(
                "Without a check, nothing shows that a guest's system came up. To set one, run `lifeboat policy --ready tcp:22 {names}` with a port that is open there, and repeat the test. [test-unverified]"
            )
        };
        let look = "To look at what did not pass, run `lifeboat recover --test --keep web`.";
        for (vms, expect) in [
            (
                &[("db", Passed), ("nfs", Skipped)][..],
                vec!["1 of 1 VM passed.", "Repeat the test at least once a month."],
            ),
            (
                &[("db copy", Unverified), ("-x", Unverified)],
                vec!["2 of 2 VMs booted, but have no readiness check.", &set("-- 'db copy' -x")],
            ),
            (
                &[("db", Passed), ("app", Unverified), ("web", Failed)],
                vec![
                    "1 of 3 VMs passed, and 1 more booted, but has no readiness check.",
                    &set("app"),
                    look,
                ],
            ),
            (&[("web", Failed)], vec!["0 of 1 VM passed.", look]),
            (&[("nfs", Skipped)], vec!["No VM was tested."]),
        ] {
            let all = tests(vms);
            assert_eq!([vec![headline(&all)], advice(&all)].concat(), expect);
        }
    }

    #[test]
    fn twenty_vms_with_one_cause_have_one_note() {
        let mut all = tests(&[("vm", Unverified); 20]);
        for vm in &mut all.vms {
            vm.reasons.push(problem!(TestUnverified, "no check"));
            vm.warnings.push("no agent".into());
        }
        all.vms[0].kept = Some("lifeboat-test-vm".into());
        assert_eq!(
            notes(&all),
            [
                &format!("warning: no agent\n  20 VMs: {}", ["vm"; 20].join(", ")),
                "kept until `lifeboat recover --test --clean`: lifeboat-test-vm"
            ]
        );
    }
}
