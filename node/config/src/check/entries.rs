//! Applies a parser to an entry of the file, and records a problem with the entry's key and line.

use crate::document::{Entry, Problems, Value};

pub(super) fn missing(key: &str, place: &str, line: usize, problems: &mut Problems) {
    problems.at(line, format!("{place} has no {key}; it is required"));
}

pub(crate) fn required<T>(
    entry: Option<Entry>,
    key: &str,
    place: &str,
    line: usize,
    problems: &mut Problems,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Option<T> {
    if entry.is_none() {
        missing(key, place, line, problems);
    }
    optional(entry, problems, parse)
}

pub(crate) fn optional<T>(
    entry: Option<Entry>,
    problems: &mut Problems,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Option<T> {
    let entry = entry?;
    scalar(&entry, problems, &parse)
}

/// One text, or a list of them; an empty list is a problem.
pub(crate) fn texts<T>(
    entry: Option<Entry>,
    problems: &mut Problems,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Vec<T> {
    let Some(entry) = entry else { return Vec::new() };
    match &entry.value {
        Value::List(items) if items.is_empty() => {
            problems.at(entry.line, format!("{} is an empty list; name at least one", entry.key));
            Vec::new()
        }
        Value::List(items) => {
            items.iter().filter_map(|item| scalar(item, problems, &parse)).collect()
        }
        _ => scalar(&entry, problems, &parse).into_iter().collect(),
    }
}

/// Numbers reach the parser as written, so that it can say which unit they lack.
pub(crate) fn scalar<T>(
    entry: &Entry,
    problems: &mut Problems,
    parse: &impl Fn(&str) -> Result<T, String>,
) -> Option<T> {
    let Entry { key, line, value } = entry;
    let (shown, parsed) = match value {
        Value::Text(text) => (format!("\"{text}\""), parse(text)),
        Value::Number(text) => (text.clone(), parse(text)),
        Value::Flag(flag) => (flag.to_string(), Err("it must be a quoted string".to_owned())),
        Value::List(_) => ("[...]".to_owned(), Err("it must be a single quoted string".to_owned())),
        Value::Other(kind) => (format!("a {kind}"), Err("it must be a quoted string".to_owned())),
    };
    parsed.map_err(|reason| problems.at(*line, format!("{key} = {shown}: {reason}"))).ok()
}

pub(crate) fn flag(entry: Option<Entry>, problems: &mut Problems) -> bool {
    match entry {
        None => false,
        Some(Entry { value: Value::Flag(flag), .. }) => flag,
        Some(Entry { key, line, .. }) => {
            problems.at(line, format!("{key} must be true or false, without quotes"));
            false
        }
    }
}
