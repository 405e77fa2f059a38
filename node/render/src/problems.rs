//! Adds problem codes to JSON output, whose public types cannot gain fields.

use serde::Serialize;
use serde_json::{Value, json};

use crate::{api::compat, problem::Problem};

/// An answer with `codes` beside each VM's `reasons`.
pub fn with_codes(answer: &impl Serialize) -> Value {
    let mut value = json!(answer);
    add_codes(&mut value);
    value
}

/// The same for a struct, with a list of `problems` added.
pub fn with_problems(answer: &impl Serialize, problems: &[Problem]) -> Value {
    let mut value = with_codes(answer);
    value["problems"] = problems.iter().map(entry).collect();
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
pub fn entry(problem: &Problem) -> Value {
    json!({ "text": problem, "code": problem.code_name() })
}

fn code(text: &Value) -> Value {
    json!(text.as_str().map(compat::problem).as_ref().and_then(Problem::code_name))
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
        assert_eq!(with_problems(&answer, &[crate::problem!(SiteSplit, "split")]), expect);
        assert_eq!(code(&json!("db [vm-lost] has arrived")), Value::Null);
    }
}
