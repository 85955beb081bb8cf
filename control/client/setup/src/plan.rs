//! The decisions. Nothing here does I/O or reads a clock.
pub(crate) mod cluster;
pub(crate) mod facts;
pub(crate) mod firewall;
pub(crate) mod network;
pub(crate) mod package;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;
pub(crate) mod version;

use serde_json::Value;

/// The string at a JSON pointer, or an empty one.
pub(crate) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
