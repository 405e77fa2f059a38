//! The unlisted keys that have lately tried to connect, for `lifeboat status`.

use std::time::{Duration, Instant};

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
    message: String,
}

impl Rejections {
    pub(super) fn add(&mut self, at: Instant, key: &str, message: String) {
        self.0.retain(|one| one.key != key);
        self.0.insert(0, Rejection { key: key.to_owned(), at, message });
        self.0.truncate(SHOWN);
    }

    pub(super) fn messages(&self, now: Instant, is_listed: impl Fn(&str) -> bool) -> Vec<String> {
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
        all.add(start, "a", "first a".into());
        all.add(start, "b", "b".into());
        let later = start + SHOWN_FOR;
        all.add(later, "a", "second a".into());
        assert_eq!(all.messages(later, |_| false), ["second a", "b"]);
        assert_eq!(all.messages(later, |key| key == "a"), ["b"]);
        assert_eq!(all.messages(later + SHOWN_FOR, |_| false), ["second a"]);
        (0..99).for_each(|key| all.add(later, &key.to_string(), String::new()));
        assert_eq!(all.messages(later, |_| false).len(), SHOWN);
    }
}
