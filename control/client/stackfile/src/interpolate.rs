//! Variables in the texts of a stack file: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?error}`,
//! `${NAME:+other}`. Without the colon an empty variable counts as set. `$$` is a dollar sign, and so
//! is a `$` that begins no variable.

use super::Variable;
use serde_json::Value;
use std::collections::BTreeSet;

/// Variables within the defaults of variables. More are refused.
const MAX_DEPTH: usize = 32;
/// Bytes of a text with its values. Each line of an `.env` could double them.
const MAX_BYTES: usize = 4 << 20;

/// Names of variables that had neither a value nor a default.
pub type Unset = BTreeSet<String>;

/// Replaces the variables in all texts. Keys stay as they are. An error begins with the rest of its path.
pub(super) fn all(
    value: &mut Value,
    variable: Variable<'_>,
    unset: &mut Unset,
) -> Result<(), String> {
    match value {
        Value::String(found) if found.contains('$') => {
            *found = text(found, variable, unset).map_err(|e| format!(": {e}"))?;
        }
        Value::Array(values) => values.iter_mut().try_for_each(|one| all(one, variable, unset))?,
        Value::Object(fields) => {
            for (key, value) in fields {
                all(value, variable, unset).map_err(|e| format!(".{key}{e}"))?;
            }
        }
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

/// An error does not repeat the text, which may have a password.
pub(super) fn text(
    text: &str,
    variable: Variable<'_>,
    unset: &mut Unset,
) -> Result<String, String> {
    nested(text, variable, unset, 0)
}

fn nested(
    text: &str,
    variable: Variable<'_>,
    unset: &mut Unset,
    depth: usize,
) -> Result<String, String> {
    if depth > MAX_DEPTH {
        return Err(format!("variables are nested more than {MAX_DEPTH} deep"));
    }
    let invalid = || "invalid interpolation format after ${: write $$ for a dollar sign".to_owned();
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('{') {
            let end = closing(inner).ok_or_else(invalid)?;
            out.push_str(&expression(&inner[..end], variable, unset, depth)?.ok_or_else(invalid)?);
            rest = &inner[end + 1..];
        } else {
            let end = name_end(rest);
            out.push_str(
                expression(&rest[..end], variable, unset, depth)?.as_deref().unwrap_or("$"),
            );
            rest = &rest[end..];
        }
        if out.len() > MAX_BYTES {
            return Err(format!("with its variables it has more than {MAX_BYTES} bytes"));
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// Position of the brace that ends an expression, which may contain others. If the braces are no
/// pairs, it is the last one.
fn closing(text: &str) -> Option<usize> {
    let mut open = 1;
    let paired = text.char_indices().find_map(|(at, c)| {
        match c {
            '{' => open += 1,
            '}' => open -= 1,
            _ => {}
        }
        (open == 0).then_some(at)
    });
    paired.or_else(|| text.rfind('}'))
}

fn name_end(text: &str) -> usize {
    let of_name = |(at, c): (usize, char)| {
        c == '_' || c.is_ascii_alphabetic() || at > 0 && c.is_ascii_digit()
    };
    text.char_indices().find(|found| !of_name(*found)).map_or(text.len(), |(at, _)| at)
}

/// The value of what is between braces. `None` if it has no valid form.
fn expression(
    inner: &str,
    variable: Variable<'_>,
    unset: &mut Unset,
    depth: usize,
) -> Result<Option<String>, String> {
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
        (None | Some('-' | '?'), Some(value)) => value,
        (None, None) => {
            unset.insert(name.to_owned());
            String::new()
        }
        (Some('-'), None) | (Some('+'), Some(_)) => nested(argument, variable, unset, depth + 1)?,
        (Some('+'), None) => String::new(),
        (Some('?'), None) => {
            let argument = nested(argument, variable, unset, depth + 1)?;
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
        let unset = &mut Unset::new();
        for (given, expected) in [
            ("x$A-${A}.", "xa-a."),
            ("$$A $${A}", "$A ${A}"),
            ("[$NONE${NONE}]", "[]"),
            ("${NONE:-d}${EMPTY:-e}${EMPTY-f}", "de"),
            ("${NONE:-${A}b}", "ab"),
            ("${A:+set}${EMPTY:+set}${EMPTY+there}", "setthere"),
            ("${A:?no}", "a"),
            ("$(date) $1 ^a$ $é 100$", "$(date) $1 ^a$ $é 100$"),
            ("${OTHER:-{{.Name}}} ${OTHER:-a{b}", "{{.Name}} a{b"),
        ] {
            assert_eq!(text(given, &variable, unset).as_deref(), Ok(expected), "{given}");
        }
        assert_eq!(*unset, ["NONE".to_owned()].into());
        let deep = format!("{}{}", "${X:-".repeat(20_000), "}".repeat(20_000));
        assert!(text(&deep, &variable, unset).unwrap_err().contains("nested more than 32"));
        for wrong in ["${A", "${}", "${A!}", "${1}", "${NONE:?give it}"] {
            assert!(text(wrong, &variable, unset).is_err(), "{wrong}");
        }
    }
}
