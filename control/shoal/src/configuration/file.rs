//! The text of a configuration file, as people save it, and its values as flags.
use anyhow::{Context, Result};
use serde_json::{Map, Value};

/// Keys with an object as their value. The keys in all other objects are settings, too, as in
/// dockerd.
const OBJECTS: [&str; 7] = [
    "builder",
    "default-network-opts",
    "default-ulimits",
    "features",
    "log-opts",
    "nri-opts",
    "runtimes",
];

/// A configuration file.
pub(super) struct File {
    text: String,
    settings: Map<String, Value>,
}

impl File {
    pub(super) fn parse(bytes: &[u8]) -> Result<File> {
        let text = decode(bytes).context("the file is neither UTF-8 nor UTF-16")?;
        let settings = match text.trim().is_empty() {
            true => Map::new(),
            false => serde_json::from_str(&text).context("invalid JSON")?,
        };
        Ok(File { text, settings })
    }

    /// All keys with their values. `null` is the same as a missing key.
    pub(super) fn settings(&self) -> Vec<(&str, &Value)> {
        let mut all = Vec::new();
        for (key, value) in &self.settings {
            match value {
                Value::Object(further) if !OBJECTS.contains(&key.as_str()) => {
                    all.extend(further.iter().map(|(key, value)| (key.as_str(), value)));
                }
                value => all.push((key.as_str(), value)),
            }
        }
        all.retain(|(_, value)| !value.is_null());
        all
    }

    /// Removes all other keys, and returns them.
    pub(super) fn keep_only(&mut self, keys: &[&str]) -> Vec<String> {
        let others = self.settings.keys().filter(|key| !keys.contains(&key.as_str()));
        let others: Vec<String> = others.cloned().collect();
        self.settings.retain(|key, _| !others.contains(key));
        others
    }

    /// ` (line N)` for the line in which a key is.
    pub(super) fn line_of(&self, key: &str) -> String {
        let quoted = format!("\"{key}\"");
        let line = self.text.lines().position(|line| line.contains(&quoted));
        line.map_or_else(String::new, |line| format!(" (line {})", line + 1))
    }
}

/// Windows' editors begin a file with a byte order mark, and may write UTF-16.
fn decode(bytes: &[u8]) -> Option<String> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> =
            bytes.chunks(2).map(|b| unit([b[0], *b.get(1).unwrap_or(&0)])).collect();
        String::from_utf16(&units).ok()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        bytes => {
            let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            String::from_utf8(text.to_vec()).ok()
        }
    }
}

/// The values of the flags for a value. `None` if no flag can have it.
pub(super) fn flag_values(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::Array(values) => values.iter().map(item).collect(),
        Value::Object(options) => {
            let all = options.iter().map(|(key, value)| option(key, value));
            Some(all.collect::<Option<Vec<_>>>()?.concat())
        }
        value => Some(vec![scalar(value)?]),
    }
}

/// A value in a list. An address pool (`{"base": …, "size": …}`) becomes `base=…,size=…`.
fn item(value: &Value) -> Option<String> {
    let Value::Object(pool) = value else { return scalar(value) };
    let part = |name: &str| pool.get(name).and_then(scalar);
    Some(format!("base={},size={}", part("base")?, part("size")?))
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// `KEY=VALUE`, a limit of processes (`{"Name": …, "Soft": …, "Hard": …}`) as `NAME=SOFT:HARD`, or
/// the options of a driver, each as `DRIVER=KEY=VALUE`.
fn option(key: &str, value: &Value) -> Option<Vec<String>> {
    let Value::Object(inner) = value else {
        return Some(vec![format!("{key}={}", scalar(value)?)]);
    };
    if !inner.contains_key("Soft") && !inner.contains_key("Hard") {
        let one =
            |(name, value): (&String, &Value)| Some(format!("{key}={name}={}", scalar(value)?));
        return inner.iter().map(one).collect();
    }
    let number = |name: &str| inner.get(name).and_then(Value::as_i64);
    Some(vec![format!("{key}={}:{}", number("Soft")?, number("Hard")?)])
}

/// A value as Go prints it (`%v`).
pub(super) fn as_go_prints(value: &Value) -> String {
    match value {
        Value::Array(values) => {
            let values: Vec<_> = values.iter().map(as_go_prints).collect();
            format!("[{}]", values.join(" "))
        }
        Value::Object(entries) => {
            let entries =
                entries.iter().map(|(key, value)| format!("{key}:{}", as_go_prints(value)));
            format!("map[{}]", entries.collect::<Vec<_>>().join(" "))
        }
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
