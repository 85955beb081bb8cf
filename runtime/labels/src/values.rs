//! Reads a label's value by the type in its row.
use crate::{find, word};
use shoal_common::{durations, parse_bool};
use std::{
    collections::{BTreeMap, HashMap},
    hash::BuildHasher,
    time::Duration,
};

/// The values of a label. Ranges include both ends.
#[derive(Clone, Copy, Debug)]
pub enum Type {
    /// One of these, as [`word`] reads it.
    Words(&'static [&'static str]),
    /// A whole number.
    Integer {
        /// The minimum.
        least: u32,
        /// The maximum.
        most: u32,
    },
    /// A duration that is a whole number of seconds.
    Seconds {
        /// The minimum.
        least: u32,
        /// The maximum.
        most: u32,
    },
    /// A duration, with its range in milliseconds.
    Milliseconds {
        /// The minimum.
        least: u32,
        /// The maximum.
        most: u32,
    },
    /// A duration whose limits depend on other settings, in the manual's words.
    Time(&'static str),
    /// A form that the label's reader checks, in the manual's words.
    Form(&'static str),
}

impl Type {
    /// Whether it is a duration.
    pub fn is_time(self) -> bool {
        matches!(self, Type::Seconds { .. } | Type::Milliseconds { .. } | Type::Time(_))
    }

    /// The allowed values, in Markdown.
    pub fn manual(self) -> String {
        let times = |least: u32, most: u32, unit: u64| {
            let [least, most] = [least, most].map(|count| short_time(u64::from(count) * unit));
            format!("`{least}` to `{most}`")
        };
        match self {
            Type::Words(words) => format!("`{}`", words.join("`, `")),
            Type::Integer { least, most } => format!("`{least}` to `{most}`"),
            Type::Seconds { least, most } => times(least, most, 1_000),
            Type::Milliseconds { least, most } => times(least, most, 1),
            Type::Time(form) | Type::Form(form) => form.to_owned(),
        }
    }

    /// The allowed values, as they follow "specify" in a message.
    fn hint(self) -> String {
        let values = self.manual().replace('`', "");
        match self {
            Type::Words([others @ .., last]) => format!("{} or {last}", others.join(", ")),
            Type::Integer { .. } => format!("an integer from {values}"),
            Type::Seconds { .. } => format!("a time from {values}, in whole seconds"),
            Type::Milliseconds { .. } => format!("a time from {values}"),
            Type::Time(_) => format!("a time, {values}"),
            Type::Words([]) | Type::Form(_) => values,
        }
    }
}

fn short_time(milliseconds: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let largest = units.into_iter().find(|(size, _)| milliseconds.is_multiple_of(*size));
    let (size, unit) = largest.unwrap_or((1, "ms"));
    format!("{}{unit}", milliseconds / size)
}

/// A value that the label's type does not allow.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("label {label}: {value:?} is not allowed; specify {allowed}")]
pub struct InvalidValue {
    label: &'static str,
    value: String,
    allowed: String,
}

impl InvalidValue {
    /// The error for a value of this label, which says what its row allows.
    pub fn new(label: &'static str, value: &str) -> InvalidValue {
        InvalidValue { label, value: value.to_owned(), allowed: type_of(label).hint() }
    }
}

fn type_of(label: &str) -> Type {
    find(label).expect("callers pass a constant of the table").value
}

/// The labels of an object.
pub trait LabelMap {
    /// The value of the label with this name.
    fn value(&self, name: &str) -> Option<&str>;

    /// The value without spaces and quotes around it. An empty value, as from an unset variable,
    /// counts as no label.
    fn text(&self, name: &str) -> Option<&str> {
        let value = self.value(name)?.trim().trim_matches(['"', '\'']);
        (!value.is_empty()).then_some(value)
    }

    /// As [`LabelMap::text`], for a label that the word `none` turns off.
    fn text_unless_none(&self, name: &str) -> Option<&str> {
        self.text(name).filter(|text| !text.eq_ignore_ascii_case("none"))
    }
}

impl<S: BuildHasher> LabelMap for HashMap<String, String, S> {
    fn value(&self, name: &str) -> Option<&str> {
        self.get(name).map(String::as_str)
    }
}

impl LabelMap for BTreeMap<String, String> {
    fn value(&self, name: &str) -> Option<&str> {
        self.get(name).map(String::as_str)
    }
}

impl<Map: LabelMap> LabelMap for Option<Map> {
    fn value(&self, name: &str) -> Option<&str> {
        self.as_ref()?.value(name)
    }
}

/// Reads a label with one of the parsers below. Returns `None` if the object does not have it.
///
/// # Errors
/// If the parser rejects its value.
pub fn read<T>(
    labels: &impl LabelMap,
    label: &'static str,
    parse: fn(&'static str, &str) -> Result<T, InvalidValue>,
) -> Result<Option<T>, InvalidValue> {
    labels.value(label).map(|value| parse(label, value)).transpose()
}

/// Whether the object has the label with the value `true`. A wrong value gets its warning when it is
/// set.
pub fn is_on(labels: &impl LabelMap, label: &'static str) -> bool {
    read(labels, label, parse_flag) == Ok(Some(true))
}

/// Parses `true` or `false`.
///
/// # Errors
/// For any other value.
pub fn parse_flag(label: &'static str, value: &str) -> Result<bool, InvalidValue> {
    word(value).parse().map_err(|_| InvalidValue::new(label, value))
}

/// Whether a flag of swarm-cronjob is on. Like that program, it also accepts `1` and `t`.
pub fn is_cronjob_flag_on(value: &str) -> bool {
    ["1", "t", "true"].contains(&word(value).as_str())
}

/// Parses a flag as Traefik does, with Go's `strconv.ParseBool`.
pub fn parse_traefik_flag(value: &str) -> Option<bool> {
    parse_bool(value.trim())
}

/// Parses a whole number.
///
/// # Errors
/// If it is none, or is outside the label's range.
pub fn parse_integer<T: TryFrom<u32>>(label: &'static str, value: &str) -> Result<T, InvalidValue> {
    let is_allowed = |number: &u32| match type_of(label) {
        Type::Integer { least, most } => (least..=most).contains(number),
        _ => false,
    };
    let number = word(value).parse().ok().filter(is_allowed);
    number
        .and_then(|number| T::try_from(number).ok())
        .ok_or_else(|| InvalidValue::new(label, value))
}

/// Parses a duration.
///
/// # Errors
/// If it is none, or is outside the label's range.
pub fn parse_time(label: &'static str, value: &str) -> Result<Duration, InvalidValue> {
    let is_allowed = |time: &Duration| match type_of(label) {
        Type::Seconds { least, most } => {
            time.subsec_nanos() == 0 && (least.into()..=most.into()).contains(&time.as_secs())
        }
        Type::Milliseconds { least, most } => (Duration::from_millis(least.into())
            ..=Duration::from_millis(most.into()))
            .contains(time),
        Type::Time(_) => true,
        Type::Words(_) | Type::Integer { .. } | Type::Form(_) => false,
    };
    let time = durations::read(&word(value)).ok().filter(is_allowed);
    time.ok_or_else(|| InvalidValue::new(label, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ALL, CHECK_INTERVAL, SPILL_AT, VERIFY, WAIT, Watch};

    #[test]
    fn each_range_includes_its_ends_and_nothing_beyond() {
        for row in ALL {
            let (least, most, unit) = match row.value {
                Type::Integer { least, most } => (least, most, ""),
                Type::Seconds { least, most } => (least, most, "s"),
                Type::Milliseconds { least, most } => (least, most, "ms"),
                Type::Words(_) | Type::Time(_) | Type::Form(_) => continue,
            };
            let accepts = |count: i64| {
                let value = format!(" \"{count}{unit}\"\r");
                if row.value.is_time() {
                    parse_time(row.name, &value).is_ok()
                } else {
                    parse_integer::<u32>(row.name, &value).is_ok()
                }
            };
            let [least, most] = [least, most].map(i64::from);
            let accepted = [least - 1, least, most, most + 1].map(accepts);
            assert_eq!(accepted, [false, true, true, false], "{}", row.name);
        }
    }

    #[test]
    fn an_error_says_what_the_row_allows() {
        for (error, allowed) in [
            (parse_time(WAIT, "1.5s").unwrap_err(), "a time from 1s to 2m, in whole seconds"),
            (parse_time(CHECK_INTERVAL, "2m").unwrap_err(), "a time from 100ms to 1m"),
            (parse_integer::<u16>(SPILL_AT, "0").unwrap_err(), "an integer from 1 to 65535"),
            (parse_flag(VERIFY, "yes").unwrap_err(), "true or false"),
            (Watch::parse("all").unwrap_err(), "true, egress or false"),
        ] {
            assert!(error.to_string().ends_with(&format!("specify {allowed}")), "{error}");
        }
    }
}
