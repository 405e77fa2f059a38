//! Joins names and reasons into one text.

use alloc::{format, string::String};

/// `a and b and c`.
pub(crate) fn all(names: &[String]) -> String {
    names.join(" and ")
}

/// At most `limit` names: `a, b and 3 more`.
pub(crate) fn first(names: &[String], limit: usize) -> String {
    match names.len().saturating_sub(limit) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..limit].join(", ")),
    }
}

/// `a; b; c`.
pub(crate) fn clauses(reasons: &[String]) -> String {
    reasons.join("; ")
}
