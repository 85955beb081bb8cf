//! Variables in the texts of a stack file: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?error}`,
//! `${NAME:+other}`. Without the colon an empty variable counts as set. `$$` is a dollar sign.

use super::Variable;
use serde_json::Value;

/// Replaces the variables in all texts. Keys stay as they are.
pub(super) fn all(value: &mut Value, variable: Variable<'_>) -> Result<(), String> {
    match value {
        Value::String(found) if found.contains('$') => *found = text(found, variable)?,
        Value::Array(values) => values.iter_mut().try_for_each(|value| all(value, variable))?,
        Value::Object(fields) => fields.values_mut().try_for_each(|value| all(value, variable))?,
        _ => {}
    }
    Ok(())
}

/// Doubles the dollar signs in all texts, so that they are read as they are.
pub(super) fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(values) => values.iter_mut().for_each(escape),
        Value::Object(fields) => fields.values_mut().for_each(escape),
        _ => {}
    }
}

pub(super) fn text(text: &str, variable: Variable<'_>) -> Result<String, String> {
    let invalid = || format!("invalid interpolation format: {text:?}: write $$ for a dollar sign");
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('{') {
            let end = closing(inner).ok_or_else(invalid)?;
            out.push_str(&expression(&inner[..end], variable)?.ok_or_else(invalid)?);
            rest = &inner[end + 1..];
        } else {
            let end = name_end(rest);
            if end == 0 {
                return Err(invalid());
            }
            out.push_str(&variable(&rest[..end]).unwrap_or_default());
            rest = &rest[end..];
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// Position of the brace that ends an expression, which may contain others.
fn closing(text: &str) -> Option<usize> {
    let mut open = 1;
    text.char_indices().find_map(|(at, c)| {
        match c {
            '{' => open += 1,
            '}' => open -= 1,
            _ => {}
        }
        (open == 0).then_some(at)
    })
}

fn name_end(text: &str) -> usize {
    let of_name = |(at, c): (usize, char)| {
        c == '_' || c.is_ascii_alphabetic() || at > 0 && c.is_ascii_digit()
    };
    text.char_indices().find(|found| !of_name(*found)).map_or(text.len(), |(at, _)| at)
}

/// The value of what is between braces. `None` if it has no valid form.
fn expression(inner: &str, variable: Variable<'_>) -> Result<Option<String>, String> {
    let (name, operator) = inner.split_at(name_end(inner));
    if name.is_empty() {
        return Ok(None);
    }
    let value = variable(name);
    let (value, operator) = match operator.strip_prefix(':') {
        Some(operator) => (value.filter(|value| !value.is_empty()), operator),
        None => (value, operator),
    };
    let mut chars = operator.chars();
    let (operator, argument) = (chars.next(), chars.as_str());
    Ok(Some(match (operator, value) {
        (None, value) => value.unwrap_or_default(),
        (Some('-' | '?'), Some(value)) => value,
        (Some('-'), None) | (Some('+'), Some(_)) => text(argument, variable)?,
        (Some('+'), None) => String::new(),
        (Some('?'), None) => {
            return Err(format!("required variable {name} is missing: {argument}"));
        }
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_have_the_forms_of_a_shell() {
        let variable = |name: &str| match name {
            "A" => Some("a".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        for (given, expected) in [
            ("x$A-${A}.", "xa-a."),
            ("$$A $${A}", "$A ${A}"),
            ("[$NONE${NONE}]", "[]"),
            ("${NONE:-d}${EMPTY:-e}${EMPTY-f}", "de"),
            ("${NONE:-${A}b}", "ab"),
            ("${A:+set}${EMPTY:+set}${EMPTY+there}", "setthere"),
            ("${A:?no}", "a"),
        ] {
            assert_eq!(text(given, &variable).as_deref(), Ok(expected), "{given}");
        }
        for wrong in ["$", "100$", "${A", "${}", "${A!}", "$1", "${NONE:?give it}"] {
            assert!(text(wrong, &variable).is_err(), "{wrong}");
        }
    }
}
