//! Adds problem codes to JSON output, whose public types cannot gain fields.

use lifeboat_protocol::codes::split;
use serde::Serialize;
use serde_json::{Value, json};

/// An answer with `codes` beside each VM's `reasons`.
pub fn with_codes(answer: &impl Serialize) -> Value {
    let mut value = json!(answer);
    add_codes(&mut value);
    value
}

/// The same for a struct, with a list of `problems` added.
pub fn with_problems(answer: &impl Serialize, problems: &[String]) -> Value {
    let mut value = with_codes(answer);
    value["problems"] = problems.iter().map(|text| entry(text)).collect();
    value
}

/// An object with the keys of a struct added.
pub fn with_keys(mut value: Value, more: &impl Serialize) -> Value {
    if let (Some(fields), Value::Object(more)) = (value.as_object_mut(), json!(more)) {
        fields.extend(more);
    }
    value
}

/// An event with the `code` of its `text`.
pub fn with_code(event: &impl Serialize) -> Value {
    let mut value = json!(event);
    value["code"] = code(&value["text"]);
    value
}

/// One problem as `code` and `text`.
pub fn entry(text: &str) -> Value {
    with_code(&json!({ "text": text }))
}

fn code(text: &Value) -> Value {
    text.as_str().and_then(split).map(|(_, code)| code).into()
}

fn add_codes(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_codes),
        Value::Object(fields) => {
            fields.values_mut().for_each(add_codes);
            if let Some(Value::Array(reasons)) = fields.get("reasons") {
                let codes = reasons.iter().map(code).collect();
                fields.insert("codes".into(), codes);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_line_up_with_reasons_and_ignore_names() {
        let (name, reasons) = ("db [vm-lost]", ["from an older host", "full; free it [no-memory]"]);
        let answer = json!({ "vms": [{ "name": name, "reasons": reasons }] });
        let expect = json!({
            "vms": [{ "name": name, "reasons": reasons, "codes": [null, "no-memory"] }],
            "problems": [{ "code": "site-split", "text": "split [site-split]" }],
        });
        assert_eq!(with_problems(&answer, &["split [site-split]".into()]), expect);
        assert_eq!(entry("db [vm-lost] has arrived")["code"], Value::Null);
    }
}
