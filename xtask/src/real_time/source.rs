//! Reads one file of tests as text. This relies on rustfmt, which puts spaces around a comparison.

use std::collections::BTreeSet;

/// A function with its attributes.
struct Function<'a> {
    name: &'a str,
    /// Offset in the file.
    start: usize,
    text: &'a str,
}

fn functions(source: &str) -> Vec<Function<'_>> {
    let mut functions = Vec::new();
    for (at, _) in source.match_indices("fn ") {
        let line = source[..at].rsplit('\n').next().unwrap_or_default();
        let indent = &line[..line.len() - line.trim_start().len()];
        let start = source[..at].rfind("\n\n").unwrap_or_default();
        let length = source[at..].find(&format!("\n{indent}}}")).unwrap_or_default();
        if let Some(name) = words(&source[at..]).nth(1) {
            functions.push(Function { name, start, text: &source[start..at + length] });
        }
    }
    functions
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// Returns the functions that use the `timing` module, directly or through others in this file.
pub(super) fn timed_functions(source: &str) -> BTreeSet<&str> {
    let mut timed = BTreeSet::new();
    if !source.contains("timing::") {
        return timed;
    }
    let functions = functions(source);
    while let Some(function) = functions.iter().find(|function| {
        let mut before_parentheses = function.text.split('(').filter_map(|text| words(text).last());
        let calls_timed = before_parentheses.any(|called| timed.contains(called));
        !timed.contains(function.name) && (calls_timed || function.text.contains("timing::"))
    }) {
        timed.insert(function.name);
    }
    timed
}

/// Returns the numbers of the lines whose assertions put an upper limit on a measured time.
pub(super) fn upper_limits(source: &str) -> BTreeSet<usize> {
    let mut lines = BTreeSet::new();
    if !source.contains(".elapsed()") {
        return lines;
    }
    for function in functions(source) {
        if function.text.contains("start_paused") || function.text.contains("timing::is_on") {
            continue;
        }
        let assertions = ["assert!(", "ensure!("].map(|name| function.text.match_indices(name));
        for (at, _) in assertions.into_iter().flatten() {
            // The message is not part of the condition.
            let condition = function.text[at..].split([';', '"']).next().unwrap_or_default();
            if condition.split("&&").any(|part| is_upper_limit(part, function.text, source)) {
                lines.insert(source[..=function.start + at].lines().count());
            }
        }
    }
    lines
}

fn is_upper_limit(condition: &str, function: &str, source: &str) -> bool {
    let is_measured = |side: &str| {
        side.contains(".elapsed()") || words(side).any(|word| is_measurement(word, function))
    };
    let is_duration = |side: &str| {
        side.contains("Duration::")
            || words(side).any(|word| source.contains(&format!("const {word}: Duration")))
    };
    if ["timing::", "PATIENCE", "patiently"].iter().any(|allowed| condition.contains(allowed)) {
        false
    } else if let Some((less, more)) = condition.split_once(" <") {
        !is_measured(more) && (is_measured(less) || is_duration(more))
    } else if let Some((more, less)) = condition.split_once(" >") {
        !is_measured(more) && is_measured(less)
    } else {
        condition.split_once(").contains(").is_some_and(|(_, value)| is_measured(value))
    }
}

fn is_measurement(variable: &str, function: &str) -> bool {
    let binding = format!("let {variable} = ");
    function.lines().any(|line| line.contains(&binding) && line.contains(".elapsed()"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(attribute: &str, condition: &str) -> Vec<usize> {
        let body = format!("    let took = start.elapsed();\n    assert!({condition});");
        let source = format!("const MAX: Duration = X;\n\n{attribute}\nfn a() {{\n{body}\n}}\n");
        upper_limits(&source).into_iter().collect()
    }

    #[test]
    fn an_upper_limit_is_found_in_each_spelling_unless_the_clock_is_paused() {
        for condition in [
            "start.elapsed() < limit",
            "took.as_millis() <= 150",
            "limit > took",
            "took > least && took < limit",
            "(least..limit).contains(&took)",
            "measure() < MAX",
            "measure() < Duration::from_secs(1)",
        ] {
            assert_eq!(limits("#[test]", condition), [6], "{condition}");
            assert!(limits("#[tokio::test(start_paused = true)]", condition).is_empty());
        }
    }

    #[test]
    fn lower_limits_counts_and_marked_claims_are_allowed() {
        for condition in ["took >= MAX", "MAX < took", "n < 3", "took < timing::limit(MAX)"] {
            assert!(limits("#[test]", condition).is_empty(), "{condition}");
        }
    }

    #[test]
    fn a_test_that_calls_a_timed_helper_is_timed() {
        let source = "fn a() {\n    b();\n}\n\nfn b() {\n    timing::is_on();\n}\n\nfn c() {\n}\n";
        assert_eq!(timed_functions(source), BTreeSet::from(["a", "b"]));
    }
}
