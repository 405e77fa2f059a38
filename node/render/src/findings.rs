//! The findings of `doctor`, with each cause printed once.

use std::fmt::Write as _;

use super::present::some_names;

/// Different texts that are printed for one code.
const VARIANTS_SHOWN: usize = 6;

/// One finding about one host or VM.
#[derive(Debug, Clone, Copy)]
pub struct Found<'a> {
    pub subject: &'a str,
    pub blocks: bool,
    pub code: &'a str,
    pub problem: &'a str,
    pub fix: &'a str,
}

/// Keeps the order in which the keys first appear.
fn grouped<T, K: PartialEq>(
    all: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for one in all {
        match groups.iter_mut().find(|it| key(&it[0]) == key(&one)) {
            Some(group) => group.push(one),
            None => groups.push(vec![one]),
        }
    }
    groups
}

fn subjects<'a>(all: impl IntoIterator<Item = &'a Found<'a>>) -> String {
    let names = grouped(all, |it| it.subject);
    some_names(&Vec::from_iter(names.iter().map(|it| it[0].subject)), false)
}

/// Blockers first. Each text is followed by those that it concerns, and a fix is printed once for the texts before it.
pub fn by_cause(mut all: Vec<Found<'_>>) -> String {
    all.sort_by_key(|it| !it.blocks);
    let mut out = String::new();
    for cause in grouped(all, |it| (it.blocks, it.code)) {
        let mut variants = grouped(cause, |it| (it.problem, it.fix));
        let rest = variants.split_off(variants.len().min(VARIANTS_SHOWN));
        for alike in grouped(variants, |it| it[0].fix) {
            for variant in &alike {
                let Found { blocks, code, problem, .. } = variant[0];
                let level = if blocks { "problem" } else { "warning" };
                let problem = problem.replace('\n', "\n         ");
                let _ =
                    writeln!(out, "{level}: {problem} [{code}]\n    for: {}", subjects(variant));
            }
            let _ = writeln!(out, "    fix: {}", alike[0][0].fix);
        }
        if !rest.is_empty() {
            let (count, names) = (rest.len(), subjects(rest.iter().flatten()));
            let _ = writeln!(out, "    --verbose lists {count} more like these, for: {names}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_grows_with_causes_and_not_with_vms() {
        let names = Vec::from_iter((1..=200).map(|it| format!("vm{it}")));
        let found = |subject, blocks, problem| Found {
            subject,
            blocks,
            code: "c",
            problem,
            fix: "allow it",
        };
        let shared = names
            .iter()
            .flat_map(|vm| [found(vm, true, "/x is outside"), found(vm, true, "/y is outside")]);
        let own = names.iter().map(|vm| found(vm, false, vm));
        let text = by_cause(own.chain(shared).collect());
        let all = "    for: vm1, vm2, vm3, vm4, vm5, vm6, vm7, vm8 and 192 more";
        let start = format!(
            "problem: /x is outside [c]\n{all}\nproblem: /y is outside [c]\n{all}\n    fix: allow it\n"
        );
        assert!(text.starts_with(&start), "{text}");
        assert!(text.contains("--verbose lists 194 more like these, for: vm7, "), "{text}");
        assert_eq!(text.lines().count(), 19, "{text}");
    }
}
