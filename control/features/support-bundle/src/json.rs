//! Redacts JSON value by value, because a replacement in its text could remove a quote or a comma.
use crate::{
    redactor::{Redactor, is_secret_name},
    report::MAX_FILE_BYTES,
};
use serde_json::{Map, Value, json};

/// A larger file is not indented, because a node could send deeply nested lists.
const MAX_INDENTED_BYTES: usize = 4 * MAX_FILE_BYTES;

/// Always returns JSON. Other text, such as an error or the end of a long file, goes into `Lines`.
pub(crate) fn redact(redactor: &Redactor, text: &str) -> String {
    let value = match serde_json::from_str(text) {
        Ok(value) => redact_value(redactor, value),
        Err(_) => {
            let text = redactor.redact(text);
            let lines: Vec<&str> = text.lines().collect();
            json!({ "Lines": lines })
        }
    };
    let indented = format!("{value:#}");
    if indented.len() > MAX_INDENTED_BYTES { value.to_string() } else { indented }
}

fn redact_value(redactor: &Redactor, value: Value) -> Value {
    match value {
        Value::Null | Value::Bool(_) => value,
        Value::Number(number) => {
            let digits = number.to_string();
            let redacted = redactor.redact(&digits);
            if redacted == digits { Value::Number(number) } else { Value::String(redacted) }
        }
        Value::String(text) => Value::String(redactor.redact(&text)),
        Value::Array(items) => items.into_iter().map(|item| redact_value(redactor, item)).collect(),
        Value::Object(fields) => Value::Object(redact_fields(redactor, fields)),
    }
}

fn redact_fields(redactor: &Redactor, fields: Map<String, Value>) -> Map<String, Value> {
    let mut kept = Map::new();
    for (name, value) in fields {
        let value =
            if is_secret_name(&name) { json!("[redacted]") } else { redact_value(redactor, value) };
        let mut name = redactor.redact(&name);
        if kept.contains_key(&name) {
            name = format!("{name}+{}", kept.len());
        }
        kept.insert(name, value);
    }
    kept
}
