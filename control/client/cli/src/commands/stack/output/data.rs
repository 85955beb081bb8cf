//! The summary's table of volumes and paths. It compares where the data was with where its tasks run.
//! Pure.

use super::summary::cell;
use crate::table::Table;
use std::collections::BTreeSet;

/// A volume or path that the stack mounts.
#[derive(Clone)]
pub(crate) struct DataRow {
    pub(crate) name: String,
    /// The services that mount it.
    pub(crate) services: Vec<String>,
    /// The host names of the nodes that have it, if they are known.
    pub(crate) nodes: Vec<String>,
    pub(crate) is_new: bool,
}

/// A task that has a node.
pub(super) struct DataUser {
    pub(super) service: String,
    /// The host name.
    pub(super) node: String,
    pub(super) mounts: Vec<UsedData>,
}

/// One of its mounts.
pub(super) struct UsedData {
    pub(super) name: String,
    /// Whether all nodes reach the same content, as with NFS.
    pub(super) is_remote: bool,
}

struct Whereabouts {
    state: &'static str,
    nodes: String,
}

/// Empty if the stack has no data. New data comes last, where it is seen first.
pub(super) fn table(data: &[DataRow], users: &[DataUser]) -> String {
    if data.is_empty() {
        return String::new();
    }
    let mut rows = Vec::from_iter(data);
    rows.sort_by_key(|row| row.is_new);
    let mut table = Table::new(&["DATA", "STATE", "NODE", "USED BY"]);
    for row in rows {
        let Whereabouts { state, nodes } = row.whereabouts(users);
        let services = cell(row.services.iter().map(String::as_str));
        table.row(vec![row.name.clone(), state.to_owned(), nodes, services]);
    }
    table.render()
}

impl DataRow {
    fn whereabouts(&self, users: &[DataUser]) -> Whereabouts {
        let holders = BTreeSet::from_iter(self.nodes.iter().map(String::as_str));
        let mut used_on = BTreeSet::new();
        // A path that the plan ties to no node may be on a network file system.
        let mut may_be_remote = self.name.starts_with('/') && holders.is_empty();
        for user in users {
            for mount in user.mounts.iter().filter(|mount| mount.name == self.name) {
                used_on.insert(user.node.as_str());
                may_be_remote |= mount.is_remote;
            }
        }
        let state = if self.is_new { "new" } else { "existing" };
        let names = |nodes: &BTreeSet<&str>| cell(nodes.iter().copied());
        if used_on.is_empty() && holders.is_empty() {
            // No mount names an anonymous volume.
            let own = users.iter().filter(|user| self.services.contains(&user.service));
            return Whereabouts { state, nodes: cell(own.map(|user| user.node.as_str())) };
        }
        if used_on.is_empty() {
            return Whereabouts { state, nodes: names(&holders) };
        }
        let lacking = &used_on - &holders;
        if may_be_remote {
            Whereabouts { state, nodes: names(&used_on) }
        } else if !self.is_new && !holders.is_empty() && !lacking.is_empty() {
            let nodes = format!("{}; new on {}", names(&holders), names(&lacking));
            Whereabouts { state: "separate", nodes }
        } else if used_on.len() > 1 {
            Whereabouts { state: "separate", nodes: names(&used_on) }
        } else {
            Whereabouts { state, nodes: names(&used_on) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(holders: &[&str], tasks: &[&str], is_remote: bool) -> String {
        let row = DataRow {
            name: "uploads".to_owned(),
            services: vec!["web".to_owned()],
            nodes: holders.iter().map(ToString::to_string).collect(),
            is_new: holders.is_empty(),
        };
        let users = tasks.iter().map(|node| DataUser {
            service: "web".to_owned(),
            node: (*node).to_owned(),
            mounts: vec![UsedData { name: "uploads".to_owned(), is_remote }],
        });
        let Whereabouts { state, nodes } = row.whereabouts(&Vec::from_iter(users));
        format!("{state}: {nodes}")
    }

    #[test]
    fn data_counts_as_existing_only_if_every_task_is_on_its_node() {
        assert_eq!(said(&["n2"], &["n2", "n2"], false), "existing: n2");
        assert_eq!(said(&["n2"], &[], false), "existing: n2");
        assert_eq!(said(&["n2"], &["n3"], false), "separate: n2; new on n3");
        assert_eq!(said(&["n2"], &["n2", "n3"], false), "separate: n2; new on n3");
        assert_eq!(said(&["n2", "n3"], &["n2", "n3"], false), "separate: n2, n3");
        assert_eq!(said(&[], &["n2", "n3"], false), "separate: n2, n3");
        assert_eq!(said(&[], &["n2"], false), "new: n2");
        assert_eq!(said(&["n2"], &["n2", "n3"], true), "existing: n2, n3");
    }
}
