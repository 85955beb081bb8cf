//! Traefik's expression over labels that selects the services that count.
use crate::{
    patterns,
    rule::syntax::{self, Tree},
};
use regex::Regex;

/// A condition on the labels of a service.
pub(crate) struct Constraints(Tree<(String, Value)>);

enum Value {
    Is(String),
    Like(Regex),
}

impl Constraints {
    /// Reads the expression. An empty one admits all.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self(Tree::All(Vec::new())));
        }
        let tree = syntax::parse(text)?.expand(&|call| {
            let value = match (call.name.to_ascii_lowercase().as_str(), &call.arguments[..]) {
                ("label", [_, value]) => Value::Is(value.clone()),
                ("labelregex", [_, value]) => Value::Like(patterns::compile(value)?),
                _ => return Err(format!("{call} is not Label or LabelRegex with key and value")),
            };
            Ok(Tree::Leaf((call.arguments[0].clone(), value)))
        })?;
        Ok(Self(tree))
    }

    /// Whether a service with these labels counts. A label that it lacks is empty, as in Traefik.
    pub(crate) fn admit(&self, labels: &[(&str, &str)]) -> bool {
        self.0.holds(&|(key, wanted)| {
            let value = labels.iter().find(|(name, _)| name == key).map_or("", |(_, value)| value);
            match wanted {
                Value::Is(text) => value == text,
                Value::Like(regex) => regex.is_match(value),
            }
        })
    }
}
