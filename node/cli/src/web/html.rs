//! Assembles the files of `page/` into one document that loads nothing else.

use serde_json::Value;

/// Also a `<meta>` element, for the report, which has no server to send it.
pub(super) const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

/// ES modules, each after those that it imports. They are joined into one, so their top-level names must differ.
const SCRIPTS: [&str; 11] = [
    include_str!("page/format.js"),
    include_str!("page/dom.js"),
    include_str!("page/summary.js"),
    include_str!("page/readiness.js"),
    include_str!("page/charts.js"),
    include_str!("page/recoveries.js"),
    include_str!("page/vms.js"),
    include_str!("page/cluster.js"),
    include_str!("page/standby.js"),
    include_str!("page/survival.js"),
    include_str!("page/main.js"),
];

/// The page. With a `state` it shows that; without, it polls `state.json`.
pub(super) fn document(state: Option<&Value>) -> String {
    let lines = SCRIPTS.iter().flat_map(|script| script.split_inclusive('\n'));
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
<style>{style}</style>
{body}
<script id="state" type="application/json">{data}</script>
<script type="module">{script}</script>
</html>
"#,
        style = include_str!("page/style.css"),
        body = include_str!("page/body.html"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_the_data_element() {
        let state = serde_json::json!({ "name": "</script><!--<script>{script}\\" });
        let page = document(Some(&state));
        let (_, rest) = page.split_once(r#"type="application/json">"#).unwrap();
        let (data, _) = rest.split_once('<').unwrap();
        assert_eq!(serde_json::from_str::<Value>(data).unwrap(), state);
    }
}
