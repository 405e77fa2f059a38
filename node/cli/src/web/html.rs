//! Assembles the files of `page/` into one document that loads nothing else.

use serde_json::Value;

/// Also a `<meta>` element, for the report, which has no server to send it.
pub(super) const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

/// ES modules, each after those that it imports. Those of one document are joined, so their top-level names must differ.
const COMMON: [&str; 5] = [
    include_str!("page/format.js"),
    include_str!("page/dom.js"),
    include_str!("page/listing.js"),
    include_str!("page/charts.js"),
    include_str!("page/cluster.js"),
];

/// The page that polls `state.json`.
pub(super) fn dashboard() -> String {
    let scripts = [
        include_str!("page/live/commands.js"),
        include_str!("page/live/progress.js"),
        include_str!("page/live/table.js"),
        include_str!("page/live/plots.js"),
        include_str!("page/live/details.js"),
        include_str!("page/live/overview.js"),
        include_str!("page/live/main.js"),
    ];
    document(
        include_str!("page/live/body.html"),
        include_str!("page/live/style.css"),
        &scripts,
        None,
    )
}

/// The report of one evacuation, with its data.
pub(super) fn report(state: &Value) -> String {
    let scripts = [
        include_str!("page/report/summary.js"),
        include_str!("page/report/tables.js"),
        include_str!("page/report/vms.js"),
        include_str!("page/report/main.js"),
    ];
    document(include_str!("page/report/body.html"), "", &scripts, Some(state))
}

fn document(body: &str, own_style: &str, scripts: &[&str], state: Option<&Value>) -> String {
    let lines = COMMON.iter().chain(scripts).flat_map(|script| script.split_inclusive('\n'));
    let lines = lines.filter(|line| !line.starts_with("import "));
    let script: String = lines.map(|line| line.trim_start_matches("export ")).collect();
    // In JSON, `<` occurs only in strings. Escaped, it cannot end the element or open a comment.
    let data = state.unwrap_or(&Value::Null).to_string().replace('<', "\\u003c");
    let connect = if state.is_none() { "; connect-src 'self'" } else { "" };
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}{connect}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="data:,">
<title>lifeboat</title>
<style>{style}{own_style}</style>
{header}{body}
<script id="state" type="application/json">{data}</script>
<script type="module">{script}</script>
</html>
"#,
        style = include_str!("page/style.css"),
        header = include_str!("page/header.html"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_the_data_element() {
        let state = serde_json::json!({ "name": "</script><!--<script>{script}\\" });
        let page = report(&state);
        let (_, rest) = page.split_once(r#"type="application/json">"#).unwrap();
        let (data, _) = rest.split_once('<').unwrap();
        assert_eq!(serde_json::from_str::<Value>(data).unwrap(), state);
    }
}
