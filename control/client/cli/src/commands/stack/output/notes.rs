//! Shortens explanations that many services share. Pure.

use super::summary::cell;
use std::collections::BTreeMap;

/// Merges the lines `SERVICE: TEXT` that have the same text. Other lines stay as they are.
pub(crate) fn merged<'a>(lines: impl Iterator<Item = &'a String> + Clone) -> Vec<String> {
    let split = |line: &'a String| {
        line.split_once(": ").filter(|(service, _)| !service.is_empty() && !service.contains(' '))
    };
    let mut services: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (service, text) in lines.clone().filter_map(split) {
        services.entry(text).or_default().push(service);
    }
    let merged = lines.filter_map(|line| match split(line) {
        Some((_, text)) => Some(format!("{}: {text}", cell(services.remove(text)?.into_iter()))),
        None => Some(line.clone()),
    });
    merged.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_with_the_same_explanation_share_a_line() {
        let lines =
            ["a: x", "  and: y", "b: x", "  and: y", "c: x", "d: x", "d: z"].map(String::from);
        assert_eq!(merged(lines.iter()), ["a, b, c and 1 more: x", "  and: y", "  and: y", "d: z"]);
    }
}
