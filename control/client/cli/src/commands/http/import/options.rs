//! Traefik's static configuration as flat keys, from a file, from flags or from the environment.
//! What is understood is taken out, so that the rest can be named. Pure.
use serde_json::Value;
use std::collections::BTreeMap;

/// The last parts of keys that are `false` unless given. Any other `false` may mean something.
const USUALLY_OFF: [&str; 21] = [
    "abortonpluginfailure",
    "allowacmebypass",
    "casystemcertpool",
    "cnameflattening",
    "debug",
    "disableanschecks",
    "disablecommonname",
    "dnschallenge",
    "encodequerysemicolons",
    "fastproxy",
    "hostresolver",
    "http3",
    "insecure",
    "insecureskipverify",
    "notappendxforwardedfor",
    "ocsp",
    "propagation",
    "requireallrns",
    "reuseport",
    "tracing",
    "usebindportip",
];

/// Values by their keys, which match in any case.
#[derive(Default)]
pub(super) struct Options(BTreeMap<String, Given>);

struct Given {
    /// The key as the user wrote it. Names of entry points and resolvers keep their case.
    key: String,
    /// Several for a list or a repeated flag.
    values: Vec<String>,
}

impl Options {
    /// Reads `--key=value`, `--key value` and `--key`.
    pub(super) fn of_flags(words: &[String]) -> Options {
        let mut options = Options::default();
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            let Some(flag) = word.strip_prefix('-').map(|f| f.trim_start_matches('-')) else {
                continue;
            };
            match flag.split_once('=') {
                Some((key, value)) => options.add(key, value),
                None => {
                    let value = words.next_if(|next| !next.starts_with('-'));
                    options.add(flag, value.map_or("true", String::as_str));
                }
            }
        }
        options
    }

    /// Reads the variables `TRAEFIK_…`.
    pub(super) fn of_environment(variables: &BTreeMap<&str, &str>) -> Options {
        let mut options = Options::default();
        for (name, value) in variables {
            if let Some(key) = name.strip_prefix("TRAEFIK_") {
                options.add(&key.to_ascii_lowercase().replace('_', "."), value);
            }
        }
        options
    }

    pub(super) fn of_document(document: &Value) -> Options {
        let mut options = Options::default();
        for (key, value) in document.as_object().into_iter().flatten() {
            options.add_tree(key, value);
        }
        options
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes a value. An empty one counts as none.
    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        self.0.remove(&key.to_ascii_lowercase())?.values.pop().filter(|value| !value.is_empty())
    }

    /// Takes a truth value, in Go's spellings.
    pub(super) fn switch(&mut self, key: &str) -> Option<bool> {
        self.text(key).map(|value| !is_false(&value))
    }

    /// Takes a list, whose entries may also be separated by commas.
    pub(super) fn list(&mut self, key: &str) -> Vec<String> {
        let values = self.0.remove(&key.to_ascii_lowercase()).map(|given| given.values);
        let entries = values.iter().flatten().flat_map(|value| value.split(',')).map(str::trim);
        entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
    }

    /// Whether a section is on: by its own key, or else by any key in it. Takes only its own key.
    pub(super) fn section(&mut self, key: &str) -> bool {
        self.switch(key).unwrap_or_else(|| !self.names(key).is_empty())
    }

    /// Takes a whole section, and returns whether it was on.
    pub(super) fn discard(&mut self, section: &str) -> bool {
        let is_on = self.section(section);
        self.0.retain(|key, _| !is_within(key, section));
        is_on
    }

    /// The names directly below a key.
    pub(super) fn names(&self, section: &str) -> Vec<String> {
        let mut names = BTreeMap::new();
        for given in self.0.values().filter(|given| is_within(&given.key, section)) {
            if let Some(name) = given.key[section.len()..].split('.').nth(1) {
                names.entry(name.to_ascii_lowercase()).or_insert_with(|| name.to_owned());
            }
        }
        names.into_values().collect()
    }

    /// The keys that were not taken, without those that turn off what is off anyway.
    pub(super) fn rest(&self) -> impl Iterator<Item = &str> {
        let is_off = |given: &Given| {
            let last = given.key.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
            USUALLY_OFF.contains(&&*last) && given.values.iter().all(|value| is_false(value))
        };
        self.0.values().filter(move |given| !is_off(given)).map(|given| given.key.as_str())
    }

    fn add(&mut self, key: &str, value: &str) {
        let new = || Given { key: key.to_owned(), values: Vec::new() };
        self.0.entry(key.to_ascii_lowercase()).or_insert_with(new).values.push(value.to_owned());
    }

    fn add_tree(&mut self, key: &str, tree: &Value) {
        match tree {
            Value::Object(map) if !map.is_empty() => {
                map.iter().for_each(|(name, value)| self.add_tree(&format!("{key}.{name}"), value));
            }
            // An empty section turns its feature on, as in `accessLog: {}`.
            Value::Object(_) => self.add(key, "true"),
            Value::Null => {}
            Value::Array(list) => list.iter().for_each(|value| self.add_tree(key, value)),
            Value::String(text) => self.add(key, text),
            other => self.add(key, &other.to_string()),
        }
    }
}

/// Whether a key is that of a section, or one in it.
fn is_within(key: &str, section: &str) -> bool {
    key.split_at_checked(section.len()).is_some_and(|(start, rest)| {
        start.eq_ignore_ascii_case(section) && (rest.is_empty() || rest.starts_with(['.', '[']))
    })
}

fn is_false(value: &str) -> bool {
    ["false", "f", "0"].iter().any(|word| value.eq_ignore_ascii_case(word))
}
