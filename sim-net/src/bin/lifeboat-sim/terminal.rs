//! Keeps text from files from acting on the terminal.

/// The text with its control characters escaped, except for line breaks.
pub(crate) fn printable(text: &str) -> String {
    let shown = |letter: char| match letter.is_control() && letter != '\n' {
        true => letter.escape_default().to_string(),
        false => letter.to_string(),
    };
    text.chars().map(shown).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn escape_sequences_become_text() {
        assert_eq!(
            super::printable("e\u{1b}[31m\r\u{9b}\u{e9}\n"),
            "e\\u{1b}[31m\\r\\u{9b}\u{e9}\n"
        );
    }
}
