//! Reads JSON as Go's `encoding/json` does, into any type that serde can read. Docker's wire format
//! is defined by Go's structures, not by the published specification. So requests and answers of
//! the Engine API are read here. Pure.
//!
//! * Keys match fields in any case; an exact match wins. If a field occurs twice the last value
//!   counts, and two objects are merged. A later `null` or list of objects is refused.
//! * `null` is the zero value: an empty string, list or map, or 0.
//! * Values of an enumeration match in any case, as with most of Docker's. In a container's
//!   `HostConfig` they match to the letter.
//! * Unknown keys are ignored and listed in [`Parsed::unknown`].
//! * Invalid UTF-8 becomes U+FFFD.
//!
//! Names of fields and values come from the type's serde implementation: there is no table to
//! maintain.
mod reader;
mod syntax;
mod tree;

use reader::{ReadContext, Reader};
use serde::{
    Deserialize,
    de::{
        DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess,
        SeqAccess, Visitor,
    },
};
use std::fmt;
use tree::Json;

/// A value with the unknown keys of its JSON.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parsed<T> {
    /// The value.
    pub value: T,
    /// Paths of unknown keys (`TaskTemplate.Colour`), at most [`MAX_UNKNOWN`].
    pub unknown: Vec<String>,
}

/// Maximum number of unknown keys that are listed. Further ones are ignored.
pub const MAX_UNKNOWN: usize = 20;

/// Reads a JSON text.
///
/// # Errors
///
/// With the field's path, line and column if the text is invalid or a value has the wrong type.
pub fn from_slice<T: DeserializeOwned>(text: &[u8]) -> Result<Parsed<T>, serde_json::Error> {
    let text = String::from_utf8_lossy(text);
    if text.starts_with('\u{feff}') {
        // Go refuses it, too, and names the first byte.
        return Err(serde_json::Error::custom("it begins with a byte order mark"));
    }
    let context = ReadContext::default();
    let json = serde_json::from_str(&text).map_err(|error| syntax::in_go_words(&text, error))?;
    match T::deserialize(Reader::new(json, &context)) {
        Ok(value) => Ok(Parsed { value, unknown: context.into_unknown() }),
        Err(error) => Err(with_position(&text, &context.path(), &error)),
    }
}

/// Reads a JSON value as [`from_slice`] does. Unknown keys are ignored.
///
/// # Errors
///
/// With the field's path if a value has the wrong type.
pub fn from_value<T: DeserializeOwned>(value: &serde_json::Value) -> Result<T, serde_json::Error> {
    let context = ReadContext::default();
    let json = Json::deserialize(value)?;
    T::deserialize(Reader::new(json, &context)).map_err(|error| with_path(&context.path(), &error))
}

/// One step of a path within a JSON value.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    /// The key as written.
    Key(String),
    Index(usize),
}

fn format_path(path: &[Step]) -> String {
    let mut out = String::new();
    for step in path {
        match step {
            Step::Key(key) if out.is_empty() => out.push_str(key),
            Step::Key(key) => out.extend([".", key]),
            Step::Index(index) => out.push_str(&format!("[{index}]")),
        }
    }
    out
}

fn with_path(path: &[Step], error: &serde_json::Error) -> serde_json::Error {
    match path {
        [] => serde_json::Error::custom(error),
        path => serde_json::Error::custom(format_args!("{}: {error}", format_path(path))),
    }
}

/// Adds line and column to an error. Only serde_json knows them, and only while it reads: so the
/// text is read again up to the field, and fails there.
fn with_position(text: &str, path: &[Step], error: &serde_json::Error) -> serde_json::Error {
    let error = with_path(path, error);
    let mut again = serde_json::Deserializer::from_str(text);
    match (PathSeeker { path, error: &error }).deserialize(&mut again) {
        // If a key occurs twice, the second reading may have stopped at the other one.
        Err(placed) if placed.to_string().starts_with(&error.to_string()) => placed,
        _ => error,
    }
}

/// Reads a text up to a path and fails there with the error.
#[derive(Clone, Copy)]
struct PathSeeker<'p> {
    path: &'p [Step],
    error: &'p serde_json::Error,
}

impl<'de> DeserializeSeed<'de> for PathSeeker<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.path {
            [] => Err(D::Error::custom(self.error)),
            _ => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for PathSeeker<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("what was read before")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            match self.path {
                [Step::Key(wanted), path @ ..] if *wanted == key => {
                    map.next_value_seed(PathSeeker { path, ..self })?;
                }
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let [Step::Index(wanted), path @ ..] = self.path else { return Ok(()) };
        for _ in 0..*wanted {
            list.next_element::<IgnoredAny>()?;
        }
        list.next_element_seed(PathSeeker { path, ..self }).map(|_| ())
    }
}

#[cfg(test)]
mod tests;
