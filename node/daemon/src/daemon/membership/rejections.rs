//! The unlisted keys that have lately tried to connect, for `lifeboat status`.

use std::time::{Duration, Instant};

use crate::problem::Problem;

/// How long a key is shown. A host that keeps trying is rejected more often than this.
const SHOWN_FOR: Duration = Duration::from_secs(120);
/// Most keys shown.
const SHOWN: usize = 5;

/// The latest rejection of each key, newest first.
#[derive(Default)]
pub(super) struct Rejections(Vec<Rejection>);

struct Rejection {
    key: String,
    at: Instant,
    message: Problem,
}

impl Rejections {
    pub(super) fn add(&mut self, at: Instant, key: &str, message: Problem) {
        self.0.retain(|one| one.key != key);
        self.0.insert(0, Rejection { key: key.to_owned(), at, message });
        self.0.truncate(SHOWN);
    }

    pub(super) fn messages(&self, now: Instant, is_listed: impl Fn(&str) -> bool) -> Vec<Problem> {
        let current = self.0.iter().filter(|one| now - one.at <= SHOWN_FOR && !is_listed(&one.key));
        current.map(|one| one.message.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_shown_once_until_it_is_listed_or_stops_trying() {
        let (mut all, start) = (Rejections::default(), Instant::now());
        all.add(start, "a", Problem::other("first a"));
        all.add(start, "b", Problem::other("b"));
        let later = start + SHOWN_FOR;
        all.add(later, "a", Problem::other("second a"));
        assert_eq!(all.messages(later, |_| false), ["second a", "b"].map(Problem::other));
        assert_eq!(all.messages(later, |key| key == "a"), ["b"].map(Problem::other));
        assert_eq!(all.messages(later + SHOWN_FOR, |_| false), ["second a"].map(Problem::other));
        (0..99).for_each(|key| all.add(later, &key.to_string(), Problem::other("")));
        assert_eq!(all.messages(later, |_| false).len(), SHOWN);
    }
}
