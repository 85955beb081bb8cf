//! Groups warnings that say the same about different things. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// Subjects in one line. Further subjects get another line, so that none is left out.
const MAX_SUBJECTS: usize = 20;

#[derive(Default)]
pub(super) struct Warnings {
    /// By the text that follows the subject.
    groups: BTreeMap<String, Group>,
}

struct Group {
    position: usize,
    subjects: BTreeSet<String>,
}

impl Warnings {
    /// The first word is the subject if it is a service's full name, a key or a path.
    pub(super) fn add(&mut self, text: &str) {
        let (subject, rest) = text.split_at(subject_of(text).len());
        self.insert(subject, rest.to_owned());
    }

    /// Adds what the daemon has said about a service. That often does not name the service.
    pub(super) fn add_of_service(&mut self, service: &str, text: &str) {
        if subject_of(text).is_empty() && !text.contains(service) {
            self.add_about(service, text);
        } else {
            self.add(text);
        }
    }

    pub(super) fn add_about(&mut self, subject: &str, text: &str) {
        self.insert(subject, format!(": {text}"));
    }

    fn insert(&mut self, subject: &str, rest: String) {
        let new = Group { position: self.groups.len(), subjects: BTreeSet::new() };
        self.groups.entry(rest).or_insert(new).subjects.insert(subject.to_owned());
    }

    /// In the order in which the warnings first appeared.
    pub(super) fn lines(self) -> Vec<String> {
        let mut groups = Vec::from_iter(self.groups);
        groups.sort_by_key(|(_, group)| group.position);
        let mut lines = Vec::new();
        for (rest, group) in groups {
            for subjects in Vec::from_iter(group.subjects).chunks(MAX_SUBJECTS) {
                // The sentence has a singular verb.
                let each =
                    if subjects.len() > 1 && rest.starts_with(' ') { "each of " } else { "" };
                lines.push(format!("{each}{}{rest}", subjects.join(", ")));
            }
        }
        lines
    }
}

/// The first word if it is a name, or else an empty string.
fn subject_of(text: &str) -> &str {
    let word = text.split(' ').next().unwrap_or(text).trim_end_matches(':');
    let is_name = word.contains(['_', '.', '/']) && !word.contains([',', '`', '\'']);
    if is_name { word } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_services_warning_names_it_once() {
        let mut warnings = Warnings::default();
        warnings.add_of_service("s_a", "port 69 is special");
        warnings.add_of_service("s_b", "port 69 is special");
        warnings.add_of_service("s_a", "service s_a is slow");
        warnings.add_of_service("s_a", "a.app hides a host");
        assert_eq!(
            warnings.lines(),
            ["s_a, s_b: port 69 is special", "service s_a is slow", "a.app hides a host"]
        );
    }

    #[test]
    fn warnings_with_the_same_text_share_a_line() {
        let mut warnings = Warnings::default();
        for text in ["no route", "s_a: no port", "./a is empty", "./b is empty", "no route"] {
            warnings.add(text);
        }
        warnings.add_about("s_b", "no port");
        assert_eq!(
            warnings.lines(),
            ["no route", "s_a, s_b: no port", "each of ./a, ./b is empty"]
        );
    }
}
