//! The order in which containers are started with the daemon. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// Groups containers so that each comes after those that it needs. `needs` has, by id, the ids that
/// a container needs; only those that are started, too, count. Containers that need each other are
/// in one group.
pub(crate) fn groups(mut needs: BTreeMap<String, BTreeSet<String>>) -> Vec<Vec<String>> {
    let mut groups = Vec::new();
    while !needs.is_empty() {
        let is_ready = |(id, of): &(&String, &BTreeSet<String>)| {
            !of.iter().any(|other| other != *id && needs.contains_key(other))
        };
        let mut group: Vec<String> =
            needs.iter().filter(is_ready).map(|(id, _)| id.clone()).collect();
        if group.is_empty() {
            group = needs.keys().cloned().collect();
        }
        group.iter().for_each(|id| drop(needs.remove(id)));
        groups.push(group);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(needs: &[(&str, &[&str])]) -> Vec<String> {
        let set = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
        let needs = needs.iter().map(|(id, of)| ((*id).to_owned(), set(of))).collect();
        groups(needs).into_iter().map(|group| group.join(" ")).collect()
    }

    #[test]
    fn a_container_comes_after_those_that_it_needs() {
        let needs: &[(&str, &[&str])] =
            &[("app", &["db", "vpn"]), ("db", &[]), ("log", &["stopped"]), ("vpn", &["db"])];
        assert_eq!(order(needs), ["db log", "vpn", "app"]);
        assert_eq!(order(&[]), Vec::<String>::new());
    }

    #[test]
    fn containers_that_need_each_other_are_started_together() {
        assert_eq!(order(&[("a", &["b"]), ("b", &["a"]), ("c", &["c"])]), ["c", "a b"]);
    }
}
