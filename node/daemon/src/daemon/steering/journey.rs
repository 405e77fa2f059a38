//! Follows a VM's moves to find the host that it would return to. Pure.

/// The moves of one VM, oldest first.
#[derive(Default)]
pub(super) struct Journey {
    /// The host that it left, while it is away.
    home: Option<String>,
    at: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    /// An evacuation or a recovery.
    Escape,
    /// A restore, or a move outside Lifeboat. It takes no VM away from home.
    Other,
}

impl Journey {
    /// `same_site`: whether two hosts are at one site.
    pub(super) fn add(
        &mut self,
        (from, to): (&str, &str),
        reason: Reason,
        same_site: impl Fn(&str, &str) -> bool,
    ) {
        if reason == Reason::Escape {
            self.home.get_or_insert_with(|| from.into());
        }
        // A VM that comes back from another site is at home on any host of its own.
        self.home.take_if(|home| home == to || same_site(home, to) && !same_site(from, to));
        self.at = Some(to.into());
    }

    pub(super) fn at(&self) -> Option<&str> {
        self.at.as_deref()
    }

    pub(super) fn home(&self) -> Option<&str> {
        self.home.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_is_the_host_that_it_left_first() {
        for (moves, home) in [
            ("a1>b1", Some("a1")),
            ("a1>b1 b1>c1", Some("a1")),
            ("a1>b1 b1>b2", Some("a1")),
            ("a1>a2", Some("a1")),
            ("a1>a2 a2=a3", Some("a1")),
            ("a1>a2 a2=a1", None),
            ("a1>b1 b1=a2", None),
            ("a1>b1 b1>a1", None),
            ("a1>b1 b1=a2 a2>b2", Some("a2")),
            ("b1=a1", None),
        ] {
            let mut journey = Journey::default();
            for one in moves.split(' ') {
                let reason = if one.contains('>') { Reason::Escape } else { Reason::Other };
                journey.add((&one[..2], &one[3..]), reason, |one, other| one[..1] == other[..1]);
            }
            assert_eq!(journey.home(), home, "{moves}");
        }
    }
}
