//! Configs in the format of Traefik's file provider, in YAML or TOML.
use super::{
    fields::{Fields, Value},
    source::{Kind, Source},
};
use crate::{DocumentError, read_document};
use regex::Regex;
use serde_json::{Map, Value as Json};
use std::{collections::BTreeSet, sync::LazyLock};

const NO_KEYS: &str = "the config has none of the keys http, tcp and tls";

/// The definitions of a config. One that cannot be read has a note, and closes what it mentions.
pub(super) fn read<'a>(name: &'a str, content: Option<&[u8]>) -> Source<'a> {
    let mut source = Source::of_config(name);
    let found = content.ok_or_else(|| "there is no such config".to_owned());
    match found.and_then(|content| parse(name, content)) {
        Ok(document) => {
            add_document(&mut source, &document);
            add_misplaced_rules(&mut source, &document);
        }
        Err(cause) => {
            source.notes.push(format!("{cause}; what it would define is missing"));
            add_unreadable(&mut source, content.unwrap_or_default());
        }
    }
    source
}

/// Checks that a config can be read, though single definitions in it may be wrong.
///
/// # Errors
///
/// With the cause, as a sentence.
pub fn check_config(name: &str, content: &[u8]) -> Result<(), String> {
    let document = parse(name, content)?;
    let is_foreign = !document.is_empty() && !document.keys().any(|key| is_read(key));
    if is_foreign { Err(NO_KEYS.to_owned()) } else { Ok(()) }
}

/// Traefik passes over other keys, under which users keep YAML's anchors.
fn is_read(key: &str) -> bool {
    ["http", "tcp", "udp", "tls"].contains(&&*key.to_ascii_lowercase())
}

fn add_unreadable(source: &mut Source<'_>, content: &[u8]) {
    static RULE_KEY: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"(?i)\brule["' ]*[:=]"#).expect("it is valid"));
    // Without its null bytes and its byte order mark, UTF-16 is legible too.
    let text = String::from_utf8_lossy(content).replace(['\0', '\u{feff}', '\u{fffd}'], "");
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let text = Vec::from_iter(lines.filter_map(|line| line.split(" #").next())).join("\n");
    // Expressions of middlewares have parentheses too, but no quote after them.
    let has_matcher = |line: &&str| {
        line.contains('`') || ["Host(", "(\"", "('", "(\\\""].iter().any(|s| line.contains(s))
    };
    let rules = RULE_KEY.split(&text).map(|part| part.lines().filter(has_matcher).collect());
    source.stray_rules = rules.collect();
    // These options hold for routers that do not name them.
    if text.to_ascii_lowercase().contains("clientauth") && text.contains("default") {
        let options = source.section(Kind::TlsOptions, "default", "tls.options.default");
        options.refuse("", "it cannot be read, and may ask for clients' certificates");
    }
}

/// Finds the rules that a misspelt key or a wrong indentation keeps from being a router's.
fn add_misplaced_rules(source: &mut Source<'_>, document: &Map<String, Json>) {
    let routers = source.all(Kind::Router).chain(source.all(Kind::TcpRouter));
    let read: BTreeSet<&str> = routers.filter_map(|fields| fields.raw("rule")).collect();
    let mut rest = Vec::from_iter(document.iter().filter(|(key, _)| !key.starts_with("x-")));
    let mut rules = Vec::new();
    while let Some((key, value)) = rest.pop() {
        match value {
            Json::Object(keys) => rest.extend(keys),
            Json::Array(items) => rest.extend(items.iter().map(|item| (key, item))),
            Json::String(rule) if key.eq_ignore_ascii_case("rule") && !read.contains(&**rule) => {
                rules.push(rule.clone());
            }
            _ => {}
        }
    }
    source.stray_rules = rules;
}

fn parse(name: &str, content: &[u8]) -> Result<Map<String, Json>, String> {
    let text = str::from_utf8(content).map_err(|_| "the config is not in UTF-8")?;
    let text = text.trim_start_matches('\u{feff}');
    let mut lines = text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#'));
    let Some(first) = lines.clone().next() else { return Ok(Map::new()) };
    if lines.any(|line| line.split(" #").next().is_some_and(|line| line.contains("{{"))) {
        return Err("the config has a template in {{ }}, which Shoal does not fill in".to_owned());
    }
    // The names of configs seldom end as those of their files did.
    let is_assignment = first.split(':').next().is_some_and(|start| start.contains('='));
    let is_toml = name.ends_with(".toml") || first.starts_with('[') || is_assignment;
    let document = read_document(text, is_toml).map_err(|error| match error {
        DocumentError::Toml(line, cause) => format!("line {line} is not TOML: {cause}"),
        DocumentError::Limit(limit) => format!("the config is rejected: {limit}"),
        DocumentError::Yaml(cause) => format!("the config is not YAML: {cause}"),
    })?;
    match document {
        Json::Object(document) => Ok(document),
        Json::Null => Ok(Map::new()),
        _ => Err("the config has no keys such as http".to_owned()),
    }
}

fn add_document(source: &mut Source<'_>, document: &Map<String, Json>) {
    if !document.is_empty() && !document.keys().any(|key| is_read(key)) {
        source.notes.push(NO_KEYS.to_owned());
    }
    for (protocol, groups) in document.iter().filter(|(key, _)| is_read(key)) {
        for (group, members) in entries(source, protocol, groups) {
            let path = format!("{protocol}.{group}");
            let Some(kind) = Kind::of(protocol, group) else {
                let is_certificates = protocol.eq_ignore_ascii_case("tls");
                let advice =
                    if is_certificates { "; own certificates come from secrets" } else { "" };
                source.notes.push(format!("{path} is not understood, and has no effect{advice}"));
                continue;
            };
            for (name, value) in entries(source, &path, members) {
                if name.eq_ignore_ascii_case("middlewares") && !value.is_object() {
                    source.broken = Some(format!("{path}.{name} belongs to no router"));
                }
                let fields = source.section(kind, name, &format!("{path}.{name}"));
                match value {
                    Json::Object(keys) => keys.iter().for_each(|(k, v)| flatten(fields, k, v)),
                    Json::Null => {}
                    _ => fields.refuse("", "it takes keys, not a value"),
                }
            }
        }
    }
}

fn entries<'j>(
    source: &mut Source<'_>,
    path: &str,
    value: &'j Json,
) -> impl Iterator<Item = (&'j String, &'j Json)> + use<'j> {
    if !value.is_object() && !value.is_null() {
        source.notes.push(format!("{path} takes names with keys below them, and has no effect"));
    }
    value.as_object().into_iter().flatten()
}

/// Gives a value the keys that it would have as labels. The parsers bound the depth.
fn flatten(fields: &mut Fields, key: &str, value: &Json) {
    let scalar = |value: &Json| match value {
        Json::String(text) => text.clone(),
        Json::Bool(_) | Json::Number(_) => value.to_string(),
        _ => String::new(),
    };
    match value {
        Json::Object(keys) if !keys.is_empty() => {
            keys.iter().for_each(|(name, value)| flatten(fields, &format!("{key}.{name}"), value));
        }
        Json::Array(items) if items.iter().any(|item| item.is_object() || item.is_array()) => {
            for (place, item) in items.iter().enumerate() {
                flatten(fields, &format!("{key}[{place}]"), item);
            }
        }
        Json::Array(items) => fields.insert(key, Value::List(items.iter().map(scalar).collect())),
        _ => fields.insert(key, Value::Text(scalar(value))),
    }
}
