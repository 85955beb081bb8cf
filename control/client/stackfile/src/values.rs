//! Values in the forms that stack files have. Variables may stand for numbers, so a text with a
//! number counts as one.

use crate::forms::{parse_cpus, parse_size, words};
use serde_json::{Map, Value};
use shoal_common::durations;
use shoal_template::go_float;

/// Refuses unknown fields by their names.
pub(super) fn check_keys(what: &str, value: &Value, known: &[&str]) -> Result<(), String> {
    let Some(fields) = value.as_object() else {
        return if value.is_null() { Ok(()) } else { Err(format!("{what} must be a mapping")) };
    };
    let unknown =
        fields.keys().find(|key| !known.contains(&key.as_str()) && !key.starts_with("x-"));
    match unknown {
        None => Ok(()),
        Some(key) => Err(format!("{what}: Additional property {key} is not allowed")),
    }
}

/// Text of a scalar.
pub(super) fn scalar(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Null => Ok(String::new()),
        Value::Number(number) if number.is_f64() => {
            Ok(go_float(number.as_f64().unwrap_or_default()))
        }
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => Err(format!("{value} must be a string")),
    }
}

/// Adds a field if the stack file has it. `read` converts it.
pub(super) fn put<T: Into<Value>>(
    to: &mut Value,
    field: &str,
    from: &Value,
    read: impl Fn(&Value) -> Result<T, String>,
) -> Result<(), String> {
    if !from.is_null() {
        to[field] = read(from).map_err(|e| format!("{field}: {e}"))?.into();
    }
    Ok(())
}

pub(super) fn integer(value: &Value) -> Result<i64, String> {
    let whole = || value.as_f64().filter(|number| number.fract() == 0.0).map(|n| n as i64);
    let number = value.as_i64().or_else(whole).or_else(|| value.as_str()?.trim().parse().ok());
    number.ok_or_else(|| format!("{value} must be an integer"))
}

pub(super) fn number(value: &Value) -> Result<f64, String> {
    let number = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok());
    number.ok_or_else(|| format!("{value} must be a number"))
}

pub(super) fn flag(value: &Value) -> Result<bool, String> {
    match (value.as_bool(), value.as_str().map(|text| text.trim().to_lowercase()).as_deref()) {
        (Some(flag), _) => Ok(flag),
        (None, Some("true" | "yes" | "on" | "y")) => Ok(true),
        (None, Some("false" | "no" | "off" | "n")) => Ok(false),
        _ => Err(format!("{value} must be true or false")),
    }
}

/// Nanoseconds of `1m30s`.
pub(super) fn duration(value: &Value) -> Result<i64, String> {
    durations::parse(&scalar(value)?)
}

/// Bytes of `64m`.
pub(super) fn bytes(value: &Value) -> Result<i64, String> {
    // A number such as 1e9 has no unit.
    Ok(parse_size(&integer(value).map(|n| n.to_string()).or_else(|_| scalar(value))?)?)
}

/// 10⁻⁹ CPUs of `0.5`.
pub(super) fn cpus(value: &Value) -> Result<i64, String> {
    Ok(parse_cpus(&scalar(value)?)?)
}

/// The entries of a list that a mapping may have.
pub(super) fn entries<'a>(of: &'a Value, field: &str) -> Result<&'a [Value], String> {
    match &of[field] {
        Value::Null => Ok(&[]),
        Value::Array(entries) => Ok(entries),
        _ => Err(format!("{field} must be a list")),
    }
}

/// A list, or a single value in place of a list.
pub(super) fn texts(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(values) => values.iter().map(scalar).collect(),
        value => Ok(vec![scalar(value)?]),
    }
}

/// A mapping, or a list of `key=value`. `None` without a value.
pub(super) fn pairs(value: &Value) -> Result<Vec<(String, Option<String>)>, String> {
    if let Some(fields) = value.as_object() {
        let pair = |(key, value): (&String, &Value)| {
            let value = if value.is_null() { None } else { Some(scalar(value)?) };
            Ok((key.clone(), value))
        };
        return fields.iter().map(pair).collect();
    }
    let split = |text: String| match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
        None => (text, None),
    };
    Ok(texts(value)?.into_iter().map(split).collect())
}

/// [`pairs`] as an object.
pub(super) fn map(value: &Value) -> Result<Map<String, Value>, String> {
    let pairs = pairs(value)?.into_iter();
    Ok(pairs.map(|(key, value)| (key, value.unwrap_or_default().into())).collect())
}

/// Names and addresses of `extra_hosts`. Docker's client drops entries without an address.
pub(super) fn host_entries(given: &Value) -> Result<Vec<(String, String)>, String> {
    let hosts = match given {
        Value::Object(hosts) => {
            let mut all = Vec::new();
            for (name, addresses) in hosts {
                all.extend(texts(addresses)?.into_iter().map(|address| (name.clone(), address)));
            }
            all
        }
        given => texts(given)?
            .into_iter()
            .filter_map(|text| {
                let (name, address) = text.split_once('=').or_else(|| text.split_once(':'))?;
                Some((name.to_owned(), address.to_owned()))
            })
            .collect(),
    };
    Ok(hosts)
}

/// A command as a list, or as a text that is split as a shell does.
pub(super) fn command(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::String(text) => Ok(words(text)?),
        value => texts(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn numbers_are_texts_as_with_dockers_client() {
        for (number, expected) in [
            (1.50, "1.5"),
            (0.0, "0"),
            (-100_000.0, "-100000"),
            (12_345_678.9, "1.23456789e+07"),
            (0.0001, "0.0001"),
            (0.000_01, "1e-05"),
            (1e23, "1e+23"),
        ] {
            assert_eq!(scalar(&json!(number)).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn lists_and_mappings_mean_the_same() {
        let expected = vec![("A".to_owned(), Some("1".to_owned())), ("B".to_owned(), None)];
        assert_eq!(pairs(&json!({ "A": 1, "B": null })).unwrap(), expected);
        assert_eq!(pairs(&json!(["A=1", "B"])).unwrap(), expected);
        assert_eq!((integer(&json!("3")), flag(&json!("true"))), (Ok(3), Ok(true)));
        assert!(integer(&json!("x")).is_err() && flag(&json!(1)).is_err());
    }
}
