//! Which nodes run which version: how far an upgrade is.
use super::{NODE_LEFT, finding, list, plural};
use crate::too_old::is_too_old;
use semver::Version;
use shoal_model::{Fault, Finding, Node, Severity, State, VersionInUse};
use std::collections::BTreeMap;

/// Versions that the text of the finding names.
const MAX_NAMED: usize = 5;
/// Characters of a version that are shown. A node may report any text.
const MAX_LENGTH: usize = 64;

/// The versions of the nodes, the newest first. A node that is down counts, since it returns with
/// the version that it had, or is being upgraded.
pub fn versions_in_use(state: &State) -> Vec<VersionInUse> {
    let in_use = |(version, names): (&str, Vec<&str>)| VersionInUse {
        version: version.to_owned(),
        count: u64::try_from(names.len()).unwrap_or(u64::MAX),
        nodes: names.into_iter().take(VersionInUse::MAX_NODES).map(str::to_owned).collect(),
    };
    names_by_version(state).into_iter().take(VersionInUse::MAX_VERSIONS).map(in_use).collect()
}

/// A notice with the next step, if the nodes' versions differ.
pub(super) fn findings(state: &State) -> Option<Finding> {
    let versions = names_by_version(state);
    let [(newest, _), (second, _), ..] = versions[..] else { return None };
    let named = versions.iter().take(MAX_NAMED);
    let mut named: Vec<String> =
        named.map(|(version, names)| format!("{version} on {}", list(names))).collect();
    if versions.len() > MAX_NAMED {
        named.push(format!("and {} more", versions.len() - MAX_NAMED));
    }
    let what = format!("the cluster's nodes run different versions: {}", named.join("; "));
    let has_left = |node: &&Node| node.status.message == NODE_LEFT;
    let step = if state.nodes.values().filter(|node| !has_left(node)).any(is_too_old) {
        "first upgrade each node that is too old, one release at a time".to_owned()
    } else if rank(newest) > rank(second) {
        let behind: Vec<&str> =
            versions[1..].iter().flat_map(|(_, names)| names).copied().collect();
        let count = plural(behind.len(), "node");
        format!("to finish the upgrade, install {newest} on {count}: {}", list(&behind))
    } else {
        "install the same build on all nodes".to_owned()
    };
    let remedy = format!(
        "{step}; upgrade one node at a time, managers first, and use no new features meanwhile"
    );
    Some(finding(Severity::Notice, Fault::VersionsDiffer, "cluster", what, remedy))
}

/// Each version with the sorted host names of its nodes, the newest version first.
fn names_by_version(state: &State) -> Vec<(&str, Vec<&str>)> {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let members = state.nodes.values().filter(|node| node.status.message != NODE_LEFT);
    for description in members.filter_map(|node| node.description.as_ref()) {
        let version = &description.engine_version;
        let version = &version[..version.floor_char_boundary(MAX_LENGTH)];
        names.entry(version).or_default().push(&description.hostname);
    }
    names.values_mut().for_each(|names| names.sort_unstable());
    let mut versions: Vec<_> = names.into_iter().collect();
    versions.sort_by_cached_key(|(version, _)| std::cmp::Reverse(rank(version)));
    versions
}

/// What orders versions. The commit after `+` does not, and a text that is no version is the oldest.
fn rank(version: &str) -> Option<Version> {
    Version::parse(version.split('+').next()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::NodeState;

    /// A cluster whose nodes `0`, `1` and so on have these versions.
    fn cluster(versions: &[&str]) -> World {
        let mut world = World::new();
        for (index, version) in versions.iter().enumerate() {
            world.node(&index.to_string());
            world.set_node(&index.to_string(), |node| {
                node.description.as_mut().unwrap().engine_version = (*version).to_owned();
            });
        }
        world
    }

    fn listed(world: &World) -> Vec<String> {
        let line = |of: VersionInUse| format!("{} {} {}", of.version, of.count, of.nodes.join(" "));
        versions_in_use(&world.state).into_iter().map(line).collect()
    }

    #[test]
    fn one_version_is_listed_and_is_no_finding() {
        let world = cluster(&["0.3.0+0123abcd"; 2]);
        assert_eq!(listed(&world), ["0.3.0+0123abcd 2 host-0 host-1"]);
        assert_eq!(findings(&world.state), None);
    }

    #[test]
    fn an_upgrade_is_a_notice_that_names_the_nodes_that_are_left() {
        let found = findings(&cluster(&["0.1.0", "0.3.0+0123abcd", "0.1.0"]).state).unwrap();
        assert_eq!((found.severity, found.fault), (Severity::Notice, Fault::VersionsDiffer));
        let what = "versions: 0.3.0+0123abcd on host-1; 0.1.0 on host-0, host-2";
        assert!(found.what.ends_with(what), "{found:?}");
        let step = "install 0.3.0+0123abcd on 2 nodes: host-0, host-2;";
        assert!(found.remedy.contains(step), "{found:?}");
    }

    #[test]
    fn versions_are_ordered_by_their_numbers_and_a_release_follows_its_builds() {
        let world = cluster(&["0.9.0+ff", "", "0.10.0-dev+ff", "0.10.0+00"]);
        let order: Vec<_> = versions_in_use(&world.state).into_iter().map(|v| v.version).collect();
        assert_eq!(order, ["0.10.0+00", "0.10.0-dev+ff", "0.9.0+ff", ""]);
    }

    #[test]
    fn of_two_commits_of_one_version_neither_is_called_the_newer() {
        let found = findings(&cluster(&["0.3.0-dev+aa", "0.3.0-dev+bb"]).state).unwrap();
        assert!(
            found.what.ends_with("0.3.0-dev+aa on host-0; 0.3.0-dev+bb on host-1"),
            "{found:?}"
        );
        assert!(found.remedy.starts_with("install the same build on all nodes"), "{found:?}");
    }

    #[test]
    fn a_node_that_is_down_counts_and_one_that_has_left_does_not() {
        let mut world = cluster(&["0.3.0", "0.1.0"]);
        world.set_node("1", |node| node.status.state = NodeState::Down);
        assert_eq!(listed(&world), ["0.3.0 1 host-0", "0.1.0 1 host-1"]);
        world.set_node("1", |node| node.status.message = NODE_LEFT.to_owned());
        assert_eq!(listed(&world), ["0.3.0 1 host-0"]);
    }

    #[test]
    fn many_and_long_versions_are_cut() {
        let many = 0..=VersionInUse::MAX_VERSIONS;
        let texts: Vec<String> = many.map(|n| format!("{n}{}", "é".repeat(1_000))).collect();
        let world = cluster(&texts.iter().map(String::as_str).collect::<Vec<_>>());
        let in_use = versions_in_use(&world.state);
        assert_eq!(in_use.len(), VersionInUse::MAX_VERSIONS);
        assert!(in_use.iter().all(|of| of.version.len() <= MAX_LENGTH));
        let what = findings(&world.state).unwrap().what;
        assert!(what.ends_with(&format!("; and {} more", texts.len() - MAX_NAMED)), "{what}");
    }
}
