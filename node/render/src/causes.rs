//! Notes about VMs, which grow with the number of causes and not with that of the VMs.

use super::words::vms;
use crate::legible;

/// Each cause once, in the order of its first mention.
#[derive(Debug, Default)]
pub struct Causes(Vec<Cause>);

#[derive(Debug)]
struct Cause {
    label: String,
    text: String,
    vms: Vec<String>,
}

impl Causes {
    /// `label`: a word such as `warning` or `blocked`.
    pub fn add(&mut self, label: &str, vm: &str, text: impl ToString) {
        let (vm, text) = (legible::name(vm), legible::name(&text.to_string()));
        match self.0.iter_mut().find(|it| it.label == label && it.text == text) {
            Some(known) => known.vms.push(vm),
            None => self.0.push(Cause { label: label.to_owned(), text, vms: vec![vm] }),
        }
    }

    /// A line for the cause of one VM, and two for that of several.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|Cause { label, text, vms: names }| match &names[..] {
            [only] => format!("{label}: {only}: {text}"),
            _ => format!("{label}: {text}\n  {}: {}", vms(names.len()), names.join(", ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_once_and_followed_by_its_vms() {
        let mut causes = Causes::default();
        for (label, vm, text) in [
            ("warning", "db", "no agent"),
            ("blocked", "db", "no agent"),
            ("warning", "mail\n", "no\u{1b} disk"),
            ("warning", "web", "no agent"),
        ] {
            causes.add(label, vm, text);
        }
        let escaped = legible::name("mail\n: no\u{1b} disk");
        assert_eq!(
            Vec::from_iter(causes.notes()),
            [
                "warning: no agent\n  2 VMs: db, web",
                "blocked: db: no agent",
                &format!("warning: {escaped}")
            ]
        );
    }
}
