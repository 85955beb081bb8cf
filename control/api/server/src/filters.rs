//! The `filters` parameter of lists. Pure.
use crate::{error::ApiError, times};
use regex::Regex;
use serde::Deserialize;
use shoal_common::parse_bool;
use shoal_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Filters by key; values of one key are alternatives (labels: all must match).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Filters(BTreeMap<String, BTreeSet<String>>);

#[derive(Deserialize)]
#[serde(untagged)]
enum Wire {
    /// `{"key": {"value": true}}`, since API 1.22.
    Maps(BTreeMap<String, BTreeMap<String, bool>>),
    /// `{"key": ["value"]}`, which older clients send.
    Lists(BTreeMap<String, Vec<String>>),
}

impl Filters {
    /// Parses the parameter. Refuses keys that are not in `accepted`.
    pub(crate) fn parse(text: Option<&str>, accepted: &[&str]) -> Result<Filters, ApiError> {
        let text = text.unwrap_or_default();
        if text.is_empty() {
            return Ok(Filters::default());
        }
        let wire: Wire = serde_json::from_str(text).map_err(|_| {
            ApiError::bad(
                "invalid filter: the filters parameter must be JSON of the form {\"key\":{\"value\":true}}",
            )
        })?;
        let filters = Filters(match wire {
            Wire::Maps(m) => m.into_iter().map(|(k, v)| (k, v.into_keys().collect())).collect(),
            Wire::Lists(m) => m.into_iter().map(|(k, v)| (k, v.into_iter().collect())).collect(),
        });
        match filters.0.keys().find(|k| !accepted.contains(&k.as_str())) {
            Some(key) => Err(ApiError::bad(format!("invalid filter '{key}'"))),
            None => Ok(filters),
        }
    }

    /// Adds a value to a key.
    pub(crate) fn add(&mut self, key: &str, value: &str) {
        self.0.entry(key.to_owned()).or_default().insert(value.to_owned());
    }

    /// The values of a key.
    pub(crate) fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }

    /// Whether a key has values.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|v| !v.is_empty())
    }

    /// Whether one of the key's values satisfies `test`, or the key has none.
    pub(crate) fn any(&self, key: &str, test: impl Fn(&str) -> bool) -> bool {
        !self.has(key) || self.values(key).any(test)
    }

    /// Whether `actual` is one of the key's values.
    pub(crate) fn exact(&self, key: &str, actual: &str) -> bool {
        self.any(key, |v| v == actual)
    }

    /// Whether `actual` starts with one of the key's values.
    pub(crate) fn prefix(&self, key: &str, actual: &str) -> bool {
        self.any(key, |v| actual.starts_with(v))
    }

    /// Whether one of the key's values is `actual`, or a regular expression that matches it. Docker
    /// filters the names of a node's own objects like this.
    pub(crate) fn pattern(&self, key: &str, actual: &str) -> bool {
        let found = |value: &str| Regex::new(value).is_ok_and(|value| value.is_match(actual));
        self.any(key, |value| value == actual) || self.any(key, found)
    }

    /// Refuses values of a key that are not in `known`, ignoring case.
    pub(crate) fn one_of(&self, key: &str, known: &[&str]) -> Result<(), ApiError> {
        let is_known = |value: &&str| known.iter().any(|word| word.eq_ignore_ascii_case(value));
        match self.values(key).find(|value| !is_known(value)) {
            Some(other) => Err(ApiError::bad(format!("invalid filter '{key}={other}'"))),
            None => Ok(()),
        }
    }

    /// Whether `actual` is one of the key's values, ignoring case. Empty values are skipped.
    pub(crate) fn word(&self, key: &str, actual: &str) -> bool {
        let mut values = self.values(key).filter(|value| !value.is_empty()).peekable();
        values.peek().is_none() || values.any(|value| value.eq_ignore_ascii_case(actual))
    }

    /// Like [`Filters::labels`], for cluster objects: there `name=` means the same as `name`.
    pub(crate) fn cluster_labels<'a>(
        &self,
        key: &str,
        lookup: impl Fn(&str) -> Option<&'a str>,
    ) -> bool {
        self.values(key).all(|label| match label.split_once('=') {
            Some((name, value)) if !value.is_empty() => lookup(name) == Some(value),
            other => lookup(other.map_or(label, |(name, _)| name)).is_some(),
        })
    }

    /// Whether all labels of the filter (`name` or `name=value`) are present.
    pub(crate) fn labels<'a>(&self, key: &str, lookup: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.values(key).all(|label| is_present(label, &lookup))
    }

    /// Whether at least one label of the filter (`name` or `name=value`) is present.
    pub(crate) fn any_label<'a>(
        &self,
        key: &str,
        lookup: impl Fn(&str) -> Option<&'a str>,
    ) -> bool {
        self.values(key).any(|label| is_present(label, &lookup))
    }

    /// Parses a key with one boolean value.
    pub(crate) fn flag(&self, key: &str) -> Result<Option<bool>, ApiError> {
        let mut found = None;
        for value in self.values(key) {
            let bad = || ApiError::bad(format!("invalid filter '{key}={value}'"));
            found = Some(parse_bool(value).ok_or_else(bad)?);
        }
        Ok(found)
    }
}

/// The filters of calls that remove unused objects: `label`, `label!` and `until`.
pub(crate) struct PruneFilter {
    filters: Filters,
    until: Option<Timestamp>,
}

impl PruneFilter {
    /// Parses the parameter. `until` may be a duration before `now`.
    pub(crate) fn parse(text: Option<&str>, now: Timestamp) -> Result<PruneFilter, ApiError> {
        let filters = Filters::parse(text, &["label", "label!", "until"])?;
        let mut until = None;
        for text in filters.values("until") {
            let invalid = || ApiError::bad(format!("invalid filter 'until={text}'"));
            until = Some(times::parse_before(text, now).ok_or_else(invalid)?);
        }
        Ok(PruneFilter { filters, until })
    }

    /// Whether to remove an object with these properties.
    pub(crate) fn selects<'a>(
        &self,
        created: Timestamp,
        labels: impl Fn(&str) -> Option<&'a str>,
    ) -> bool {
        self.filters.labels("label", &labels)
            && !(self.filters.has("label!") && self.filters.labels("label!", &labels))
            && self.until.is_none_or(|until| created <= until)
    }
}

fn is_present<'a>(label: &str, lookup: impl Fn(&str) -> Option<&'a str>) -> bool {
    match label.split_once('=') {
        Some((name, value)) => lookup(name) == Some(value),
        None => lookup(label).is_some(),
    }
}

/// Returns a lookup function for a specification's labels.
pub(crate) fn in_labels<'a>(
    labels: &'a Option<HashMap<String, String>>,
) -> impl Fn(&str) -> Option<&'a str> {
    move |name| labels.as_ref()?.get(name).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 3] = ["name", "label", "dangling"];

    #[test]
    fn both_forms_of_filters_are_read() {
        let maps = Filters::parse(Some(r#"{"name":{"a":true,"b":true}}"#), &KEYS).unwrap();
        let lists = Filters::parse(Some(r#"{"name":["a","b"]}"#), &KEYS).unwrap();
        assert_eq!(maps, lists);
        assert!(maps.prefix("name", "bad") && !maps.prefix("name", "cab"));
        assert!(maps.exact("name", "a") && !maps.exact("name", "ab"));
        assert_eq!(Filters::parse(None, &KEYS).unwrap(), Filters::default());
        assert_eq!(Filters::parse(Some("{}"), &KEYS).unwrap(), Filters::default());
    }

    #[test]
    fn an_unknown_key_is_refused_by_name() {
        let e = Filters::parse(Some(r#"{"colour":{"red":true}}"#), &KEYS).unwrap_err();
        assert_eq!(e.message, "invalid filter 'colour'");
        assert!(Filters::parse(Some("[]"), &KEYS).is_err());
    }

    #[test]
    fn all_labels_asked_for_must_match() {
        let f = Filters::parse(Some(r#"{"label":["a","b=1"]}"#), &KEYS).unwrap();
        let labels = |text: &'static [(&str, &str)]| {
            f.labels("label", |n| text.iter().find(|(k, _)| *k == n).map(|(_, v)| *v))
        };
        assert!(labels(&[("a", ""), ("b", "1")]));
        assert!(!labels(&[("a", ""), ("b", "2")]));
        assert!(!labels(&[("b", "1")]));
    }

    #[test]
    fn names_are_regular_expressions() {
        let found = |value: &str, name: &str| {
            let text = serde_json::json!({ "name": [value] }).to_string();
            Filters::parse(Some(&text), &KEYS).unwrap().pattern("name", name)
        };
        for (value, name, matches) in [
            ("^proxy$", "proxy", true),
            ("^proxy$", "proxy2", false),
            ("rox", "proxy", true),
            ("web|db", "my-db", true),
            ("[", "[", true),
            ("[", "x", false),
        ] {
            assert_eq!(found(value, name), matches, "{value} in {name}");
        }
    }

    #[test]
    fn an_empty_label_value_asks_for_the_label_alone_in_the_cluster() {
        let filters = Filters::parse(Some(r#"{"label":["a="]}"#), &KEYS).unwrap();
        let lookup = |name: &str| (name == "a").then_some("b");
        assert!(filters.cluster_labels("label", lookup) && !filters.labels("label", lookup));
        assert!(!filters.cluster_labels("label", |_| None));
    }

    #[test]
    fn pruning_selects_by_labels_and_age() {
        let now = Timestamp(10_000_000_000_000);
        let selects = |text: &str, created| {
            let label = |name: &str| (name == "a").then_some("1");
            PruneFilter::parse(Some(text), now).unwrap().selects(created, label)
        };
        for (filters, selected) in [
            ("{}", true),
            (r#"{"label":["a=1"]}"#, true),
            (r#"{"label":["b"]}"#, false),
            (r#"{"label!":["a"]}"#, false),
            (r#"{"label!":["b"]}"#, true),
            (r#"{"until":["1h"]}"#, true),
        ] {
            assert_eq!(selects(filters, Timestamp(0)), selected, "{filters}");
        }
        assert!(!selects(r#"{"until":["1h"]}"#, now));
        assert!(PruneFilter::parse(Some(r#"{"until":["soon"]}"#), now).is_err());
    }

    #[test]
    fn a_flag_must_be_a_boolean() {
        let f = |t| Filters::parse(Some(t), &KEYS).unwrap().flag("dangling");
        assert_eq!(f(r#"{"dangling":["true"]}"#).unwrap(), Some(true));
        assert_eq!(f("{}").unwrap(), None);
        assert!(f(r#"{"dangling":["maybe"]}"#).is_err());
    }
}
