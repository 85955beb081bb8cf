//! Finds routers of different services that ask for the same requests.
use crate::rule::syntax::{self, Call, Tree};
use std::collections::HashMap;

/// Alternatives of one rule that are compared. A rule with more is compared with none.
const MAX_ALTERNATIVES: usize = 512;

/// Who has first asked for each alternative of a rule, at an entry point, with or without TLS.
#[derive(Default)]
pub(super) struct Claims<'a>(HashMap<(String, bool, String), Claimant<'a>>);

/// A router, as far as conflicts go.
#[derive(Clone, Copy)]
pub(super) struct Claimant<'a> {
    pub origin: &'a str,
    /// Its place in its list.
    pub place: usize,
    pub priority: i64,
    pub is_ranked: bool,
}

impl<'a> Claims<'a> {
    /// Adds a router that is younger than all before. Returns the alternatives of its rule that
    /// others have, with their owners. Priorities that a user has set apart are no conflict.
    pub(super) fn add(
        &mut self,
        rule: &str,
        entry_points: &[String],
        tls: bool,
        own: Claimant<'a>,
    ) -> Vec<(String, Claimant<'a>)> {
        let mut lost: Vec<(String, Claimant<'a>)> = Vec::new();
        let tree = syntax::parse(rule).ok();
        for mut terms in tree.as_ref().and_then(alternatives).unwrap_or_default() {
            terms.sort();
            let text = terms.join(" && ");
            let mut first = None;
            for entry_point in entry_points {
                let older = *self.0.entry((entry_point.clone(), tls, text.clone())).or_insert(own);
                let is_meant = (own.is_ranked || older.is_ranked) && own.priority != older.priority;
                if older.origin != own.origin && !is_meant {
                    first.get_or_insert(older);
                }
            }
            lost.extend(first.map(|older| (text, older)));
        }
        lost
    }
}

/// The host of an alternative that has no other term.
pub(super) fn whole_host(alternative: &str) -> Option<&str> {
    let call = alternative.strip_prefix("Host(`").or_else(|| alternative.strip_prefix("HostSNI(`"));
    call?.strip_suffix("`)").filter(|host| !host.contains('`'))
}

/// The rule as alternatives, each of terms that must all hold.
fn alternatives(tree: &Tree<Call>) -> Option<Vec<Vec<String>>> {
    let all = match tree {
        Tree::Leaf(call) if is_host(call) => {
            let name = if call.name.eq_ignore_ascii_case("hostsni") { "HostSNI" } else { "Host" };
            let hosts = call.arguments.iter().map(|h| h.trim_end_matches('.').to_ascii_lowercase());
            hosts.map(|host| vec![format!("{name}(`{host}`)")]).collect()
        }
        Tree::Leaf(_) | Tree::Not(_) => vec![vec![tree.to_string()]],
        Tree::Any(parts) => parts.iter().map(alternatives).collect::<Option<Vec<_>>>()?.concat(),
        Tree::All(parts) => parts.iter().try_fold(vec![Vec::new()], |before, part| {
            let next = alternatives(part).filter(|n| n.len() * before.len() <= MAX_ALTERNATIVES)?;
            let pairs = before.iter().flat_map(|one| next.iter().map(move |other| (one, other)));
            Some(pairs.map(|(one, other)| [&one[..], other].concat()).collect())
        })?,
    };
    Some(all).filter(|all: &Vec<Vec<String>>| all.len() <= MAX_ALTERNATIVES)
}

fn is_host(call: &Call) -> bool {
    ["host", "hostheader", "hostsni"].iter().any(|name| call.name.eq_ignore_ascii_case(name))
}
