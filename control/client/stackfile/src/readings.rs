//! Variables that Compose and `docker stack deploy` read differently from one `env_file`.
//!
//! Compose's value applies, unless the stack runs with the literal one already: a database may have
//! been set up with that password. The deployed services are the only record of this choice.

use std::collections::{BTreeMap, BTreeSet};

/// Entries of a container's `Env` by their names. An entry is `NAME=VALUE`, or the name alone.
pub(super) type Entries = BTreeMap<String, String>;

/// A service's variables in both readings.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Readings {
    pub(super) literal: Entries,
    pub(super) compose: Entries,
    /// Whether Compose's reading has replaced an unset variable by nothing.
    pub uses_unset: bool,
}

/// The variables of one deployment.
#[derive(Default, PartialEq, Debug)]
pub struct ChosenVariables {
    /// The container's `Env`.
    pub env: Vec<String>,
    /// Names of those that keep their literal value.
    pub kept: Vec<String>,
    /// Names of those that get a new value, which is not the literal one.
    pub parsed: Vec<String>,
}

impl Readings {
    /// `own` is the `Env` of the deployed service, and `of_stack` has those of all in its stack.
    pub fn choose(&self, own: &[String], of_stack: &BTreeSet<&String>) -> ChosenVariables {
        let is_unchanged = BTreeSet::from_iter(own) == self.literal.values().collect();
        let mut chosen = ChosenVariables::default();
        for name in BTreeSet::from_iter(self.literal.keys().chain(self.compose.keys())) {
            let literal = self.literal.get(name);
            let compose = self.compose.get(name);
            if literal == compose || compose.is_some_and(|entry| own.contains(entry)) {
                chosen.env.extend(compose.cloned());
                continue;
            }
            let is_in_use = is_unchanged || literal.is_some_and(|it| of_stack.contains(it));
            chosen.env.extend(if is_in_use { literal } else { compose }.cloned());
            let names = if is_in_use { &mut chosen.kept } else { &mut chosen.parsed };
            // A name of the literal reading alone may be a line of a private key.
            names.extend(compose.map(|_| name.clone()));
        }
        chosen
    }

    /// Names of the variables that differ.
    pub fn differing(&self) -> Vec<String> {
        self.choose(&[], &BTreeSet::new()).parsed
    }
}
