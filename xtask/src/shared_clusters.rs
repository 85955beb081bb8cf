//! Groups cluster tests into processes. The tests of one process share a cluster, so fewer processes
//! start fewer nodes. Test runners such as nextest start a process for each test.

use std::{collections::BTreeMap, time::Duration};

/// A group takes no further module once it costs this much. Shorter groups spread more evenly.
const GROUP_COST: Duration = Duration::from_secs(120);
/// Modules with a shared cluster of their own. Each gets a process, since such a cluster would stay,
/// and use CPU time, to the end of a longer one.
const OWN_CLUSTER: [&str; 3] = ["http", "managers", "silence"];

/// Tests of one module stay together, as they may share more than the cluster.
pub(crate) fn group(tests: Vec<String>, cost: impl Fn(&[String]) -> Duration) -> Vec<Vec<String>> {
    let mut modules: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for test in tests {
        modules.entry(module(&test).to_owned()).or_default().push(test);
    }
    let own = OWN_CLUSTER.map(|name| modules.remove(name));
    let mut groups: Vec<Vec<String>> = Vec::new();
    for tests in modules.into_values() {
        match groups.last_mut() {
            Some(group) if cost(group) < GROUP_COST => group.extend(tests),
            _ => groups.push(tests),
        }
    }
    groups.extend(own.into_iter().flatten());
    groups
}

fn module(test: &str) -> &str {
    match test.rsplit_once("::").map_or("", |(module, _)| module) {
        // Their tests use the cluster of `managers`, so that it is made once.
        "events" | "faults" | "lock" | "rotation" | "status::of_managers" => "managers",
        module if module.starts_with("http::") && module != "http::cases" => "http",
        module => module,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two tests fill a group.
    fn grouped(tests: &str) -> Vec<String> {
        let tests = tests.split_whitespace().map(str::to_owned).collect();
        let groups = group(tests, |tests| tests.iter().map(|_| GROUP_COST / 2).sum());
        groups.iter().map(|group| group.join(" ")).collect()
    }

    #[test]
    fn tests_of_one_module_stay_together() {
        assert_eq!(grouped("a::1 b::1 b::2 c::1 d::1"), ["a::1 b::1 b::2", "c::1 d::1"]);
        assert!(grouped("").is_empty());
    }

    #[test]
    fn modules_that_share_another_cluster_get_their_own_process() {
        assert_eq!(
            grouped("a::1 faults::1 managers::1 z::1"),
            ["a::1 z::1", "faults::1 managers::1"]
        );
    }
}
