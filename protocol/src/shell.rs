//! Names in the commands that messages suggest. Each such command is safe to paste into a shell.

use alloc::{format, string::String};

/// A text as one word of a shell.
pub fn word(text: &str) -> String {
    let is_plain = |sign: char| sign.is_alphanumeric() || "-_./".contains(sign);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.into(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// A name as a command's last argument, which no program takes for an option.
pub fn last_argument(name: &str) -> String {
    let dashes = if name.starts_with('-') { "-- " } else { "" };
    format!("{dashes}{}", word(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_shell_or_a_program_would_misread_is_quoted() {
        for (name, argument) in [
            ("db-1.größe", "db-1.größe"),
            ("db copy", "'db copy'"),
            ("R&D", "'R&D'"),
            ("Bob's $(VM)", r"'Bob'\''s $(VM)'"),
            ("-rf", "-- -rf"),
            ("-a b", "-- '-a b'"),
            ("", "''"),
        ] {
            assert_eq!(last_argument(name), argument);
        }
    }
}
