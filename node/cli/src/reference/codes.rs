//! The page of problem codes. `codes.txt` has a line `# Title` for each section, and `code: text` for each code.

use super::{table_head, table_row};

const INTRODUCTION: &str = "\
# Problem codes

Each problem has the form `what happened; what to do [code]`. Search this page for the code. In scripts, match the code, because the wording may change.

To find out what is wrong, run `lifeboat status` and `lifeboat doctor`. For more detail, read `lifeboat events` and `journalctl -u lifeboat`.

**Never start or resume a VM until you know that it runs nowhere else.** An unreachable host may still be running it.
";

pub(super) fn page() -> String {
    let lines = include_str!("codes.txt").lines().filter(|it| !it.is_empty());
    let parts = lines.map(|line| match line.strip_prefix("# ") {
        Some(title) => {
            format!("\n## {title}\n{}", table_head(&["Code", "What it means, and what to do"]))
        }
        None => {
            let (code, text) = line.split_once(": ").expect("each code has a text");
            table_row(&[&format!("`{code}`"), text])
        }
    });
    INTRODUCTION.to_owned() + &String::from_iter(parts)
}
