//! Values of templates and their conversion to text.
use crate::{
    buffer::{Buffer, Full},
    context::{Context, Part},
};
use serde_json::{Map, Value as Json};
use std::{cmp::Ordering, collections::BTreeMap, rc::Rc};
use zeroize::Zeroizing;

/// Bytes, cheap to copy.
#[derive(Clone)]
pub(super) enum Text<'a> {
    Lent(&'a [u8]),
    Own(Rc<Zeroizing<Vec<u8>>>),
}

impl Text<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Text::Lent(bytes) => bytes,
            Text::Own(bytes) => bytes,
        }
    }
}

/// A value, cheap to copy.
#[derive(Clone)]
pub(super) enum Value<'a> {
    Nil,
    Bool(bool),
    /// Wide enough for Go's signed and unsigned numbers.
    Int(i128),
    Float(f64),
    Text(Text<'a>),
    List(Rc<Vec<Value<'a>>>),
    Labels(&'a BTreeMap<String, String>),
    Part(&'a Context, Part),
    Object(&'a Map<String, Json>),
}

impl<'a> Value<'a> {
    pub(super) fn lent(bytes: &'a [u8]) -> Value<'a> {
        Value::Text(Text::Lent(bytes))
    }

    pub(super) fn own(bytes: Zeroizing<Vec<u8>>) -> Value<'a> {
        Value::Text(Text::Own(Rc::new(bytes)))
    }

    pub(super) fn of_json(json: &'a Json) -> Value<'a> {
        match json {
            Json::Null => Value::Nil,
            Json::Bool(b) => Value::Bool(*b),
            Json::Number(n) => {
                n.as_i128().map_or_else(|| Value::Float(n.as_f64().unwrap_or(f64::NAN)), Value::Int)
            }
            Json::String(text) => Value::lent(text.as_bytes()),
            Json::Array(items) => Value::List(Rc::new(items.iter().map(Value::of_json).collect())),
            Json::Object(object) => Value::Object(object),
        }
    }

    /// Keys and values of a map, or fields of a structure. Other values have none.
    pub(super) fn entries(&self) -> Box<dyn Iterator<Item = (&'a str, Value<'a>)> + 'a> {
        match *self {
            Value::Labels(labels) => {
                Box::new(labels.iter().map(|(key, value)| (&**key, Value::lent(value.as_bytes()))))
            }
            Value::Object(object) => {
                Box::new(object.iter().map(|(key, value)| (&**key, Value::of_json(value))))
            }
            Value::Part(context, part) => {
                let names = part.names().iter();
                Box::new(names.filter_map(move |name| Some((*name, part.field(context, name)?))))
            }
            _ => Box::new(std::iter::empty()),
        }
    }

    /// Name of its type, for errors.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Bool(_) => "bool",
            Value::Int(_) => "int",
            Value::Float(_) => "float64",
            Value::Text(_) => "string",
            Value::List(_) => "[]string",
            Value::Labels(_) => "map[string]string",
            Value::Part(_, part) => part.type_name(),
            Value::Object(_) => "map[string]interface {}",
        }
    }

    /// Whether it counts as true: not zero and not empty.
    pub(super) fn truth(&self) -> bool {
        match self {
            Value::Nil => false,
            Value::Bool(b) => *b,
            Value::Int(n) => *n != 0,
            Value::Float(f) => *f != 0.0,
            Value::Text(text) => !text.bytes().is_empty(),
            Value::List(list) => !list.is_empty(),
            Value::Labels(labels) => !labels.is_empty(),
            Value::Object(object) => !object.is_empty(),
            Value::Part(..) => true,
        }
    }

    pub(super) fn len(&self) -> Option<usize> {
        match self {
            Value::Text(text) => Some(text.bytes().len()),
            Value::List(list) => Some(list.len()),
            Value::Labels(labels) => Some(labels.len()),
            Value::Object(object) => Some(object.len()),
            _ => None,
        }
    }

    /// Writes it as Go's `%v`.
    pub(super) fn write(&self, to: &mut Buffer) -> Result<(), Full> {
        match self {
            Value::Nil => to.text("<nil>"),
            Value::Bool(b) => to.text(if *b { "true" } else { "false" }),
            Value::Int(n) => to.text(&n.to_string()),
            Value::Float(f) => to.text(&go_float(*f)),
            Value::Text(text) => to.push(text.bytes()),
            Value::List(list) => {
                to.text("[")?;
                for (n, value) in list.iter().enumerate() {
                    to.text(if n > 0 { " " } else { "" })?;
                    value.write(to)?;
                }
                to.text("]")
            }
            Value::Labels(_) | Value::Object(_) => {
                to.text("map[")?;
                for (n, (key, value)) in self.entries().enumerate() {
                    to.text(if n > 0 { " " } else { "" })?;
                    to.text(key)?;
                    to.text(":")?;
                    value.write(to)?;
                }
                to.text("]")
            }
            Value::Part(..) => {
                to.text("{")?;
                for (n, (_, value)) in self.entries().enumerate() {
                    to.text(if n > 0 { " " } else { "" })?;
                    value.write(to)?;
                }
                to.text("}")
            }
        }
    }
}

/// Why two values cannot be compared.
#[derive(Debug)]
pub(super) enum Incomparable {
    /// They have different types.
    Types,
    /// The type does not support the comparison.
    Type,
}

/// Whether two values are equal.
pub(super) fn same(a: &Value<'_>, b: &Value<'_>) -> Result<bool, Incomparable> {
    match (a, b) {
        (Value::Nil, Value::Nil) => Ok(true),
        (Value::Nil, _) | (_, Value::Nil) => Ok(false),
        (Value::Bool(a), Value::Bool(b)) => Ok(a == b),
        (Value::List(_) | Value::Labels(_) | Value::Object(_) | Value::Part(..), _)
        | (_, Value::List(_) | Value::Labels(_) | Value::Object(_) | Value::Part(..)) => {
            Err(Incomparable::Type)
        }
        _ => order(a, b).map(|o| o == Some(Ordering::Equal)),
    }
}

/// Order of two values; `None` if they have none, such as NaN.
pub(super) fn order(a: &Value<'_>, b: &Value<'_>) -> Result<Option<Ordering>, Incomparable> {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => Ok(Some(a.cmp(b))),
        (Value::Float(a), Value::Float(b)) => Ok(a.partial_cmp(b)),
        (Value::Text(a), Value::Text(b)) => Ok(Some(a.bytes().cmp(b.bytes()))),
        (Value::Int(_) | Value::Float(_) | Value::Text(_) | Value::Bool(_), _)
            if a.kind() != b.kind() =>
        {
            Err(Incomparable::Types)
        }
        _ => Err(Incomparable::Type),
    }
}

/// The shortest decimal number with this value, like Go's `%g`: with an exponent below −4 and from
/// 6 on.
pub fn go_float(f: f64) -> String {
    if !f.is_finite() {
        return if f.is_nan() {
            "NaN"
        } else if f > 0.0 {
            "+Inf"
        } else {
            "-Inf"
        }
        .to_owned();
    }
    let text = format!("{f:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    match exponent.parse().unwrap_or(0) {
        -4..6 => format!("{f}"),
        exponent => with_exponent(digits, exponent),
    }
}

/// Go writes the exponent with a sign and at least two digits.
pub(super) fn with_exponent(digits: &str, exponent: i32) -> String {
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.unsigned_abs())
}
