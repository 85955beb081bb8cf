//! What can still be made out in a rule that cannot be read.
use crate::{
    rule::{Protocol, Rule},
    values,
};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a matcher's arguments that are looked at.
const MAX_ARGUMENTS: usize = 1024;

/// Valid matchers, which together take at least the requests that a wrong rule seems to mean.
#[derive(Default, Debug)]
pub(super) struct Remains {
    /// For hosts by their names.
    pub hosts: BTreeSet<String>,
    /// For hosts by expressions, which may take all.
    pub patterns: BTreeSet<String>,
    pub paths: BTreeSet<String>,
    /// Whether it is for a host that cannot be made out, such as that of an unset variable.
    pub lacks_host: bool,
}

impl Remains {
    pub(super) fn of(text: &str, protocol: Protocol) -> Remains {
        // Traefik 1 had `Host:shop.example;PathPrefix:/admin`.
        let text =
            if text.contains('(') { text.to_owned() } else { text.replace("Host:", "Host(") };
        let mut remains = Remains::default();
        for (at, _) in text.match_indices('(') {
            let (head, rest) = (text[..at].trim_end(), &text[at + 1..]);
            let before = head.trim_end_matches(|c: char| c.is_ascii_alphabetic());
            if before.len() < head.len() && !before.trim_end().ends_with('!') {
                let rest = &rest[..rest.floor_char_boundary(MAX_ARGUMENTS)];
                remains.add(&head[before.len()..], rest, protocol);
            }
        }
        for terms in [&mut remains.hosts, &mut remains.patterns, &mut remains.paths] {
            terms.retain(|term| Rule::parse(term, protocol).is_ok());
        }
        remains
    }

    /// `rest` follows the parenthesis after `name`, which may be misspelt.
    fn add(&mut self, name: &str, rest: &str, protocol: Protocol) {
        let lower = name.to_ascii_lowercase();
        let is_host = lower.starts_with("host");
        if ["header", "query", "method", "client"].iter().any(|other| lower.starts_with(other)) {
            return;
        }
        if lower.ends_with("regexp") || rest.starts_with("`*`") {
            let call = rest.split_once("`)").map(|(text, _)| format!("{name}({text}`)"));
            let call = call.filter(|c| !c.contains("{{") && Rule::parse(c, protocol).is_ok());
            self.lacks_host |= is_host && call.is_none();
            return if is_host { self.patterns.extend(call) } else { self.paths.extend(call) };
        }
        let arguments = rest.split(['(', ')', '&', '|', ';']).next().unwrap_or_default();
        let matcher = if protocol == Protocol::Tcp { "HostSNI" } else { "Host" };
        for argument in arguments.split(',') {
            let is_quote = |c: char| c.is_whitespace() || "`'\"\\‘’“”´".contains(c);
            let word = argument.split(is_quote).find(|word| !word.is_empty()).unwrap_or_default();
            let path = word.split(['{', '$', '*']).next().unwrap_or_default();
            match values::host(word) {
                _ if path.starts_with('/') && path.len() > 1 => {
                    self.paths.insert(format!("PathPrefix(`{path}`)"));
                }
                Ok(host) if is_host || host.contains('.') => {
                    self.hosts.insert(format!("{matcher}(`{host}`)"));
                }
                _ => self.lacks_host |= is_host,
            }
        }
    }

    pub(super) fn names_hosts(&self) -> bool {
        !self.hosts.is_empty() || !self.patterns.is_empty()
    }
}

/// Checks a change of a service's labels. A wrong rule closes the hosts in it, and nothing else
/// remembers those that the router has guarded before.
///
/// # Errors
///
/// With a sentence, if the rule of a router with middlewares becomes wrong and loses such a host.
pub fn check_changed_rules<'a>(
    before: impl Iterator<Item = (&'a str, &'a str)>,
    after: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), String> {
    let lower = |(label, value): (&str, &'a str)| (label.to_ascii_lowercase(), value);
    let before: BTreeMap<_, _> = before.map(lower).collect();
    for (label, rule) in after.map(lower) {
        let protocol = match label.split('.').collect::<Vec<_>>()[..] {
            ["traefik", "http", "routers", _, "rule"] => Protocol::Http,
            ["traefik", "tcp", "routers", _, "rule"] => Protocol::Tcp,
            _ => continue,
        };
        let guards = before.contains_key(&format!("{}middlewares", label.trim_end_matches("rule")));
        let Some(old) = before.get(&label).filter(|old| guards && **old != rule) else { continue };
        let Err(cause) = Rule::parse(rule, protocol) else { continue };
        let (old, new) = (Remains::of(old, protocol), Remains::of(rule, protocol));
        if old.hosts.is_empty() || !old.patterns.is_empty() || !old.hosts.is_subset(&new.hosts) {
            return Err(format!(
                "label {label}: {cause}; correct it, since other routers would get the requests \
                 that this one protects"
            ));
        }
    }
    Ok(())
}
