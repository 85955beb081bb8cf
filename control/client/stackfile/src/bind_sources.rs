//! What the API's form of a bind mount loses: how its source was written.
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Begins a source that was relative in an included or extended file, and has been made absolute.
pub(super) const WAS_RELATIVE: &str = "/./";

/// How the stack's files have written a source.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct BindSource {
    /// As a path of the project, such as `./data`.
    pub is_relative: bool,
    /// Whether Compose creates it if it is missing.
    pub creates: bool,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Entry {
    Short(String),
    Long { r#type: String, source: String, bind: Option<Options> },
}

#[derive(Deserialize)]
struct Options {
    /// A text if it came from a variable.
    create_host_path: Option<Value>,
}

/// Adds the sources of a service's `volumes`, which are known to be valid.
pub(super) fn add(
    entries: &[Value],
    on_host: impl Fn(&str) -> String,
    all: &mut BTreeMap<String, BindSource>,
) {
    let mut add = |path: &str, creates: bool| {
        let source = all.entry(on_host(path)).or_default();
        source.is_relative |= path.starts_with(WAS_RELATIVE) || !path.starts_with(['/', '~']);
        source.creates |= creates;
    };
    for entry in entries.iter().filter_map(|entry| Entry::deserialize(entry).ok()) {
        match entry {
            Entry::Short(text) => match text.split_once(':') {
                Some((path, _)) if path.starts_with(['/', '.', '~']) => add(path, true),
                _ => {}
            },
            Entry::Long { r#type, source, bind } if r#type == "bind" => {
                let given = bind.and_then(|options| options.create_host_path);
                add(&source, given.is_some_and(|given| super::values::flag(&given) == Ok(true)));
            }
            Entry::Long { .. } => {}
        }
    }
}
