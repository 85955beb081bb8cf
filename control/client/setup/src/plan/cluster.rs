//! The cluster as its API describes it, and which hosts belong to it.
use super::{text, version::Version};
use crate::{Problem, SetupError};
use serde_json::Value;

/// The role with which a host joins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Runs tasks.
    Worker,
    /// Also stores the cluster's state.
    Manager,
}

/// How many hosts become managers. Two managers tolerate no more failures than one.
pub(crate) fn manager_count(requested: Option<usize>, hosts: usize) -> Result<usize, SetupError> {
    let count = requested.unwrap_or(if hosts >= 3 { 3 } else { 1 });
    if (1..=hosts).contains(&count) { Ok(count) } else { Err(SetupError::Managers(hosts)) }
}

/// What a host says about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Membership {
    Outside,
    /// It has no node ID yet.
    Joining {
        error: String,
    },
    Locked,
    Member {
        id: String,
        role: Role,
    },
}

impl Membership {
    /// Parses the response of `/info`.
    pub(crate) fn parse(info: &Value) -> Membership {
        let id = text(info, "/Swarm/NodeID").to_owned();
        let is_manager = info["Swarm"]["ControlAvailable"].as_bool().unwrap_or_default();
        match text(info, "/Swarm/LocalNodeState") {
            "inactive" => Membership::Outside,
            "locked" => Membership::Locked,
            _ if id.is_empty() => {
                Membership::Joining { error: text(info, "/Swarm/Error").to_owned() }
            }
            _ if is_manager => Membership::Member { id, role: Role::Manager },
            _ => Membership::Member { id, role: Role::Worker },
        }
    }

    pub(crate) fn is_manager(&self) -> bool {
        matches!(self, Membership::Member { role: Role::Manager, .. })
    }

    /// Finds the host among a cluster's nodes.
    pub(crate) fn find<'a>(&self, nodes: &'a [Node]) -> Result<&'a Node, Problem> {
        match self {
            Membership::Outside | Membership::Joining { .. } => Err(Problem::NotAMember),
            Membership::Locked => Err(Problem::Locked),
            Membership::Member { id, .. } => {
                nodes.iter().find(|node| node.id == *id).ok_or(Problem::OtherCluster)
            }
        }
    }

    /// Checks that the host is free or already in this cluster. A new cluster has no `nodes`.
    pub(crate) fn check_joinable(&self, nodes: &[Node]) -> Result<(), Problem> {
        match self {
            Membership::Joining { .. } if nodes.is_empty() => Err(Problem::OtherCluster),
            Membership::Outside | Membership::Joining { .. } => Ok(()),
            _ => self.find(nodes).map(|_| ()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) version: Option<Version>,
    pub(crate) role: Role,
    pub(crate) is_leader: bool,
    /// Ready, and also reachable if it is a manager.
    pub(crate) is_up: bool,
    /// Empty for a worker.
    pub(crate) manager_address: String,
}

impl Node {
    /// Parses the response of `/nodes`.
    pub(crate) fn parse_list(nodes: &Value) -> Vec<Node> {
        nodes.as_array().into_iter().flatten().map(Node::parse).collect()
    }

    fn parse(node: &Value) -> Node {
        let role = if text(node, "/Spec/Role") == "manager" { Role::Manager } else { Role::Worker };
        let is_reachable = text(node, "/ManagerStatus/Reachability") == "reachable";
        Node {
            id: text(node, "/ID").to_owned(),
            name: text(node, "/Description/Hostname").to_owned(),
            version: Version::parse(text(node, "/Description/Engine/EngineVersion")),
            role,
            is_leader: node["ManagerStatus"]["Leader"].as_bool().unwrap_or_default(),
            is_up: text(node, "/Status/State") == "ready" && (role == Role::Worker || is_reachable),
            manager_address: text(node, "/ManagerStatus/Addr").to_owned(),
        }
    }

    pub(crate) fn is_working_manager(&self) -> bool {
        self.role == Role::Manager && self.is_up
    }
}

/// The versions that the nodes run, the leader's first.
pub(crate) fn versions(nodes: &[Node]) -> Vec<Version> {
    let mut nodes: Vec<&Node> = nodes.iter().collect();
    nodes.sort_by_key(|node| !node.is_leader);
    nodes.iter().filter_map(|node| node.version.clone()).collect()
}
