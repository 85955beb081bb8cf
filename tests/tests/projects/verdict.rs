//! Classes a project by its differences and by what the dry run said. Pure.

use crate::view::{Difference, Kind};
use std::collections::BTreeSet;

/// Differences that are printed for one deployment. The rest is counted.
const MAX_SHOWN: usize = 4;

/// From best to worst. A project gets the worst class of its deployments.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Class {
    #[default]
    Matches,
    /// It differs or is rejected, and the dry run said so.
    Explained,
    /// Compose cannot run it, or it is not safe to run.
    Skipped,
    Unexplained,
    /// The deployment exits with 0, and files differ. No warning excuses that.
    DifferentData,
}

impl Class {
    pub(crate) const ALL: [Self; 5] =
        [Self::Matches, Self::Explained, Self::Unexplained, Self::DifferentData, Self::Skipped];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Matches => "matches",
            Self::Explained => "explained",
            Self::Skipped => "skipped",
            Self::Unexplained => "unexplained",
            Self::DifferentData => "different-data",
        }
    }
}

#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) class: Class,
    pub(crate) notes: Vec<String>,
}

impl Verdict {
    pub(crate) fn new(class: Class, note: String) -> Self {
        Self { class, notes: vec![note] }
    }

    /// Adds the verdict of one step.
    pub(crate) fn add(&mut self, step: &str, other: Verdict) {
        self.class = self.class.max(other.class);
        self.notes.extend(other.notes.iter().map(|note| format!("{step}: {note}")));
    }

    /// Judges a deployment that failed although its dry run succeeded. A warning explains that if
    /// it names the same path or flag as the error, or says that the service which found no node
    /// cannot start.
    pub(crate) fn of_failure(error: &str, dry_run: &str) -> Self {
        let is_specific = |word: &&str| word.starts_with('/') || word.starts_with("--");
        let causes = Vec::from_iter(words(error).filter(is_specific));
        let predicts_no_node = |line: &str| {
            let service =
                line.split_once(" cannot start").and_then(|(start, _)| words(start).last());
            ["no suitable node", "cannot take the task"].iter().any(|text| error.contains(text))
                && service.is_some_and(|service| error.contains(&format!("{service}: ")))
        };
        let warning = warnings(dry_run)
            .find(|line| predicts_no_node(line) || words(line).any(|word| causes.contains(&word)));
        match warning {
            Some(warning) => Self::new(Class::Explained, format!("fails after: {warning}")),
            None => Self::new(Class::Unexplained, format!("fails: {error}")),
        }
    }

    /// Judges a deployment that succeeded.
    pub(crate) fn of_differences(differences: &BTreeSet<Difference>, dry_run: &str) -> Self {
        let judge = |difference: &Difference| {
            if matches!(difference.fact.kind, Kind::Content | Kind::Mode) {
                return Self::new(Class::DifferentData, difference.to_string());
            }
            match warnings(dry_run).find(|warning| explains(warning, difference)) {
                Some(warning) => Self::new(Class::Explained, format!("{difference}; {warning}")),
                None => Self::new(Class::Unexplained, difference.to_string()),
            }
        };
        let mut all = Vec::from_iter(differences.iter().map(judge));
        all.sort_by_key(|one| std::cmp::Reverse(one.class));
        let class = all.first().map(|worst| worst.class).unwrap_or_default();
        let mut notes = Vec::from_iter(all.into_iter().take(MAX_SHOWN).flat_map(|one| one.notes));
        if differences.len() > MAX_SHOWN {
            notes.push(format!("and {} more", differences.len() - MAX_SHOWN));
        }
        Self { class, notes }
    }
}

/// A warning must name the variable, or else a service concerned and a key that has this effect.
fn explains(warning: &str, difference: &Difference) -> bool {
    let has = |wanted: &str| words(warning).any(|word| word == wanted);
    let subject = difference.fact.subject.as_str();
    match difference.fact.kind {
        Kind::Variable => has(subject) && !warning.contains("variables that are not set"),
        Kind::Replicas => has(&difference.service) && has(subject),
        Kind::Name => {
            let callee = subject.rsplit(' ').next().unwrap_or(subject);
            let keys = ["network_mode", "links", "ipv4_address", "hostname", "aliases"];
            (has(&difference.service) || has(callee)) && keys.into_iter().any(has)
        }
        Kind::Content | Kind::Mode => false,
    }
}

fn warnings(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter(|line| line.starts_with("Warning: "))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"/-_".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::View;

    const SEEN: &str =
        "content|/data/row|1\nmode|/data|drwx\nvariable|KEY|a b\nname|db for db|answers\nend";

    /// The class of a service whose second replica sees this.
    fn class(second: &str, dry_run: &str) -> Class {
        let view = |second| {
            let mut view = View::default();
            view.add("app", SEEN).unwrap();
            view.add("app", second).unwrap();
            view
        };
        Verdict::of_differences(&view(second).differences(&view(SEEN)), dry_run).class
    }

    #[test]
    fn no_warning_excuses_other_files_in_any_replica() {
        assert_eq!(class(SEEN, ""), Class::Matches);
        for other in [SEEN.replace("content|/data/row|1\n", ""), SEEN.replace("drwx", "dr-x")] {
            assert_eq!(class(&other, "Warning: app: /data /data/row"), Class::DifferentData);
        }
    }

    #[test]
    fn only_a_warning_about_the_difference_explains_it() {
        let quoted = SEEN.replace("a b", "'a b'");
        assert_eq!(class(&quoted, "Warning: app.env: KEY keeps its quotes"), Class::Explained);
        assert_eq!(class(&quoted, "Warning: app: OTHER_KEY\nFrom .env: KEY"), Class::Unexplained);
        let alone = SEEN.replace("name|db for db|answers\n", "");
        assert_eq!(class(&alone, "Warning: services.db.network_mode"), Class::Explained);
        assert_eq!(class(&alone, "Warning: services.db.cpuset"), Class::Unexplained);
    }

    #[test]
    fn only_a_warning_about_the_cause_explains_a_failure() {
        let class = |dry_run| Verdict::of_failure("app: no node has /dev/dri", dry_run).class;
        assert_eq!(class("Warning: app needs /dev/dri"), Class::Explained);
        assert_eq!(class("Warning: app has no hooks"), Class::Unexplained);
        let class = |dry_run| Verdict::of_failure("shop_app: no suitable node", dry_run).class;
        assert_eq!(class("Warning: shop_app cannot start until"), Class::Explained);
        assert_eq!(class("Warning: shop_db cannot start until"), Class::Unexplained);
    }

    #[test]
    fn a_missing_service_differs_and_a_cut_off_probe_is_an_error() {
        let mut control = View::default();
        control.add("app", SEEN).unwrap();
        assert_eq!(View::default().differences(&control).len(), 1);
        control.add("app", "mode|/data|drwx\n").unwrap_err();
    }
}
