//! The YAML of one file, with Compose's tags `!reset` and `!override`.

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::Value;
use serde_saphyr::{
    Budget, Tagged,
    granit_parser::{Event, Parser},
};
use std::{collections::BTreeMap, fmt};

const RESET: &str = "!reset";
const OVERRIDE: &str = "!override";

/// A file before it is merged with others.
#[derive(Clone)]
pub(super) struct Document {
    pub(super) value: Value,
    /// Paths of keys whose earlier values are dropped, and not merged.
    pub(super) replaced: Vec<Vec<String>>,
}

/// The documents of a file, between which it has `---`.
pub(super) fn parse(text: &str) -> Result<Vec<Document>, String> {
    check_aliases(text)?;
    let document = |value| Document { value, replaced: Vec::new() };
    let mut all: Vec<Document> = read(text)?.into_iter().map(document).collect();
    if text.contains(RESET) || text.contains(OVERRIDE) {
        for (document, Tags(tags)) in all.iter_mut().zip(read(text)?) {
            for (path, tag) in tags {
                if tag == RESET {
                    remove(&mut document.value, &path);
                }
                document.replaced.push(path);
            }
        }
    }
    Ok(all)
}

/// Rejects too many repetitions by counting them. The parser would first build them up to its limit.
fn check_aliases(text: &str) -> Result<(), String> {
    struct Collection {
        anchor: usize,
        nodes_before: usize,
    }
    if !text.contains('&') {
        return Ok(());
    }
    let limit = Budget::default().max_nodes;
    let mut nodes = 0;
    let mut open = Vec::new();
    let mut sizes = BTreeMap::new();
    // Syntax errors are reported when the file is read.
    for (event, _) in Parser::new_from_str(text).map_while(Result::ok) {
        match event {
            Event::Scalar { .. } => nodes += 1,
            // Any other anchor is on a scalar.
            Event::Alias { anchor_id: anchor, .. } => {
                nodes += sizes.get(&anchor).copied().unwrap_or(1)
            }
            Event::SequenceStart { anchor_id: anchor, .. }
            | Event::MappingStart { anchor_id: anchor, .. } => {
                open.push(Collection { anchor, nodes_before: nodes });
                nodes += 1;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                sizes.extend(open.pop().map(|ended| (ended.anchor, nodes - ended.nodes_before)));
            }
            _ => {}
        }
        if nodes > limit {
            return Err(format!(
                "it has more than {limit} keys and values once aliases are expanded"
            ));
        }
    }
    Ok(())
}

/// Removes the key at the end of a path, if it is there.
pub(super) fn remove(from: &mut Value, path: &[String]) {
    if let Some((last, above)) = path.split_last()
        && let Some(Value::Object(fields)) = above.iter().try_fold(from, |at, key| at.get_mut(key))
    {
        fields.remove(last);
    }
}

fn read<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, String> {
    // As Docker reads them: `mode: 0440` is octal, and `on` is a text.
    // Large files use a few anchors for many services. The other bounds of the budget stay.
    let options = serde_saphyr::options! {
        legacy_octal_numbers: true,
        strict_booleans: true,
        budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false },
    };
    let text = text.trim_start_matches('\u{feff}');
    serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| {
        shoal_common::yaml_limit(&error).unwrap_or_else(|| with_hint(&error, text))
    })
}

/// Text from web pages has non-breaking spaces, which nobody can see in the parser's excerpt.
fn with_hint(error: &serde_saphyr::Error, text: &str) -> String {
    match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(index) => format!("{error}\nline {} has a non-breaking space (U+00A0)", index + 1),
        None => error.to_string(),
    }
}

/// The keys below a value that have one of the two tags, each with its path.
#[derive(Default)]
struct Tags(Vec<(Vec<String>, String)>);

impl<'de> Deserialize<'de> for Tags {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Tags, D::Error> {
        value.deserialize_any(Tags::default())
    }
}

/// Methods of a visitor for values that have no keys.
macro_rules! scalars {
    ($($method:ident($($kind:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $kind)?) -> Result<Tags, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for Tags {
    type Value = Tags;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("any value")
    }

    scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64));
    scalars!(visit_str(&str), visit_unit(), visit_none());

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Tags, A::Error> {
        IgnoredAny.visit_seq(list).map(|_| self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Tags, A::Error> {
        while let Some((key, Tagged(Tags(below), tag))) = map.next_entry::<String, _>()? {
            let own = tag.filter(|tag| tag == RESET || tag == OVERRIDE);
            for (mut path, tag) in below.into_iter().chain(own.map(|tag| (Vec::new(), tag))) {
                path.insert(0, key.clone());
                self.0.push((path, tag));
            }
        }
        Ok(self)
    }
}
