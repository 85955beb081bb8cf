//! Rules and paths as a server reads them that ignores the case of letters.
use super::{Rule, Test, Text, syntax::Tree};
use regex::Regex;
use std::borrow::Cow;

/// A path in lower case. Servers that compare in upper case also take `ſ` for `s` and `ı` for `i`.
pub(crate) fn folded(path: &str) -> Cow<'_, str> {
    if path.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return path.into();
    }
    path.chars().flat_map(char::to_uppercase).filter_map(|c| c.to_lowercase().next()).collect()
}

impl Rule {
    /// The same rule for [`folded`] paths.
    pub(crate) fn caseless(&self) -> Rule {
        let tree = self.tree.expand(&|test| {
            Ok(Tree::Leaf(match test {
                Test::Path(text) => Test::Path(text.caseless()),
                other => other.clone(),
            }))
        });
        Rule { tree: tree.expect("no leaf fails"), is_old: self.is_old }
    }
}

impl Text {
    fn caseless(&self) -> Text {
        // An expression that looks for capitals as such would else find them in every path.
        let minds_case = |text: &str| {
            !text.contains("a-z") && ["A-Z", ":upper:", "{Lu}"].iter().any(|c| text.contains(c))
        };
        match self {
            Text::Is(whole) => Text::Is(folded(whole).into()),
            Text::Starts(start) => Text::Starts(folded(start).into()),
            Text::Like(regex) if minds_case(regex.as_str()) => self.clone(),
            Text::Like(regex) => {
                Regex::new(&format!("(?i){regex}")).map_or_else(|_| self.clone(), Text::Like)
            }
        }
    }
}
