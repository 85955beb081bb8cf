//! Which node holds each floating address, and when a node gives way.
//!
//! Two holders are better than none, since both reach the same tasks. So nothing is fenced: a holder
//! that has lost the leader goes on until another host answers for the address.
mod conflicts;
#[cfg(test)]
mod tests;

pub use conflicts::{ConflictCheck, Request, Round};

use crate::diagnosis::{finding, list};
use shoal_model::{
    Availability, Change, Fault, Finding, Node, NodeState, Severity, State,
    bugs::{self, Bug},
    floating::{ADDRESSES, AddressOrders, AddressReport, AddressStatus, Fitness, Floating, Mac},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// Most addresses of a cluster. Further ones are refused.
const MAX_ADDRESSES: usize = 32;
/// The leader asks this many nodes whether they could hold an address, and remembers the interfaces of
/// as many holders.
const MAX_CANDIDATES: usize = 8;
/// Orders that are older may have been given to another node since.
pub const ORDERS_LIFE: Duration = Duration::from_secs(3);

/// Each node's last response to this leader, or why it gave none.
pub type Reports = BTreeMap<String, Result<AddressReport, String>>;

/// Adds an address, or changes its settings.
///
/// # Errors
/// If it cannot float.
pub fn create(state: &State, mut new: Floating) -> Result<Vec<Change>, String> {
    let (address, all) = (new.address, ADDRESSES.values(state));
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified() {
        return Err(format!("{address} is not an address that clients could connect to"));
    }
    let owns = |node: &&Node| {
        node.description.iter().filter_map(|said| said.control_addr).any(|own| own.ip() == address)
    };
    if let Some(node) = state.nodes.values().find(owns) {
        return Err(format!(
            "{address} is the address of {}: choose an unused one",
            node.hostname()
        ));
    }
    match all.iter().find(|one| one.address == address) {
        Some(present) => (new.holder, new.macs) = (present.holder.clone(), present.macs.clone()),
        None if all.len() < MAX_ADDRESSES => {}
        None => return Err(format!("the cluster has {MAX_ADDRESSES} floating addresses already")),
    }
    ADDRESSES.put(state, &address.to_string(), &new).map_err(|error| error.to_string())
}

/// Removes an address.
///
/// # Errors
/// If there is none, or a service would lose its exit.
pub fn remove(state: &State, address: IpAddr) -> Result<Vec<Change>, String> {
    let changes = ADDRESSES.remove(state, &address.to_string());
    if changes.is_empty() {
        return Err(format!("{address} is not a floating address"));
    }
    match crate::exits::users_of_address(state, address) {
        Some(users) => Err(format!(
            "{address} is the exit of {users}: change the label {} first",
            shoal_labels::EGRESS_VIA
        )),
        None => Ok(changes),
    }
}

fn is_eligible(one: &Floating, node: &Node) -> bool {
    one.node_label.as_deref().is_none_or(|label| node.has_label(label))
        && node.description.is_some()
}

fn is_holder(one: &Floating, node: &Node) -> bool {
    one.holder.as_ref() == Some(&node.id)
}

fn candidates<'a>(state: &'a State, one: &Floating) -> Vec<&'a Node> {
    let ready = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
    let mut all = Vec::from_iter(ready.filter(|node| is_eligible(one, node)));
    all.sort_by_cached_key(|node| {
        let mut routes = node.description.iter().flat_map(|said| &said.host_networks.routes);
        let is_near = routes.any(|route| route.contains(one.address));
        (!is_holder(one, node), !is_near, node.availability == Availability::Drain)
    });
    all.truncate(MAX_CANDIDATES);
    all
}

fn fitness<'a>(reports: &'a Reports, one: &Floating, node: &Node) -> Option<&'a Fitness> {
    reports.get(&node.id)?.as_ref().ok()?.get(&one.address)
}

/// The orders for all nodes that the leader calls. A node that still reports an address gets empty ones.
pub fn orders(state: &State, reports: &Reports) -> BTreeMap<String, AddressOrders> {
    let busy = reports.iter().filter(|(_, report)| report.as_ref().is_ok_and(|it| !it.is_empty()));
    let mut all = BTreeMap::from_iter(busy.map(|(id, _)| (id.clone(), AddressOrders::default())));
    for one in ADDRESSES.values(state) {
        // A former holder learns that it has a successor to wait for, even if it is no candidate.
        let reporting = reports.keys().filter_map(|id| state.nodes.get(id));
        let holding = reporting.filter(|node| {
            matches!(fitness(reports, &one, node), Some(Fitness::Holds | Fitness::Taken(_)))
        });
        let told = BTreeMap::from_iter(
            holding.chain(candidates(state, &one)).map(|node| (&node.id, node)),
        );
        for node in told.into_values().filter(|node| !is_holder(&one, node)) {
            all.entry(node.id.clone()).or_default().consider.push(one.clone());
        }
        if let Some(holder) = one.holder.clone() {
            all.entry(holder).or_default().hold.push(one);
        }
    }
    all
}

/// Moves an address whose holder has failed or is drained. `unserved` has the ids of the nodes that
/// lack the HTTP proxy while that is on.
pub fn plan(state: &State, reports: &Reports, unserved: &BTreeSet<String>) -> Vec<Change> {
    let all = ADDRESSES.values(state);
    let flaws =
        |node: &Node| (unserved.contains(&node.id), node.availability == Availability::Drain);
    let moved = all.iter().filter_map(|one| {
        let holder = one.holder.as_ref().and_then(|id| state.nodes.get(id));
        let holder = holder.filter(|node| is_eligible(one, node));
        let ready = candidates(state, one).into_iter().filter_map(|node| {
            let Some(Fitness::Ready(mac)) = fitness(reports, one, node) else { return None };
            (!is_holder(one, node)).then_some((node, *mac))
        });
        let held = |node: &Node| all.iter().filter(|other| is_holder(other, node)).count();
        let Some((best, mac)) = ready.min_by_key(|(node, _)| (flaws(node), held(node))) else {
            return holder.is_none().then(|| Floating { holder: None, ..one.clone() });
        };
        let stays = |node: &Node| works(reports, one, node) && flaws(node) <= flaws(best);
        let earlier = one.macs.iter().copied().filter(|other| *other != mac);
        let macs = [mac].into_iter().chain(earlier).take(MAX_CANDIDATES).collect();
        (!holder.is_some_and(stays)).then(|| Floating {
            holder: Some(best.id.clone()),
            macs,
            ..one.clone()
        })
    });
    let mut changes =
        moved.filter_map(|one| ADDRESSES.put(state, &one.address.to_string(), &one).ok());
    changes.find(|changes| !changes.is_empty()).unwrap_or_default()
}

/// While a daemon is away, its supervisor keeps the address.
fn works(reports: &Reports, one: &Floating, holder: &Node) -> bool {
    match holder.status.state {
        NodeState::Down => holder.grace.is_some_and(|it| it.tunnel && (it.announced || it.follows)),
        _ => !matches!(fitness(reports, one, holder), Some(Fitness::Unfit(_))),
    }
}

/// What a node does with an address that it was told to hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conduct {
    /// It holds the address.
    Hold,
    /// It also tells its neighbours, which may know another holder.
    Announce,
    /// It does not hold it.
    GiveWay,
}

/// Decides that from the age of its orders, and from the other interface that answers for the address.
pub fn conduct(one: &Floating, holds: bool, age: Duration, rival: Option<Mac>) -> Conduct {
    match rival {
        Some(_) if age > ORDERS_LIFE && !bugs::active(Bug::KeepMovedAddress) => Conduct::GiveWay,
        Some(mac) if one.macs.contains(&mac) => Conduct::Announce,
        // A stranger who comes later must not take the site down, and one who was first is left alone.
        _ if holds => Conduct::Hold,
        Some(_) => Conduct::GiveWay,
        None => Conduct::Announce,
    }
}

/// All addresses.
pub fn statuses(state: &State, reports: &Reports) -> Vec<AddressStatus> {
    let status = |one: Floating| {
        let with = |wanted: fn(&Fitness) -> bool| {
            let mut nodes = candidates(state, &one);
            nodes.retain(|node| fitness(reports, &one, node).is_some_and(wanted));
            nodes.into_iter().map(|node| node.hostname().to_owned())
        };
        AddressStatus {
            address: one.address,
            node: with(|it| *it == Fitness::Holds).next(),
            candidates: with(|it| matches!(it, Fitness::Ready(_))).collect(),
            error: fault(state, reports, &one).map(|found| found.what).unwrap_or_default(),
            cloud: one.cloud,
            node_label: one.node_label.clone(),
        }
    };
    ADDRESSES.values(state).into_iter().map(status).collect()
}

/// The addresses that no node holds, that another host has, or that could not move.
pub fn findings(state: &State, reports: &Reports) -> Vec<Finding> {
    let found = |one| fault(state, reports, one).or_else(|| alone(state, reports, one));
    ADDRESSES.values(state).iter().filter_map(found).collect()
}

/// Why none of these nodes can hold the address. `None` while one is fit or has not answered yet.
fn obstacles(reports: &Reports, one: &Floating, nodes: Vec<&Node>) -> Option<Vec<String>> {
    let reason = |node: &Node| match (reports.get(&node.id)?, fitness(reports, one, node)) {
        (Err(why), _) | (_, Some(Fitness::Unfit(why))) => {
            Some(format!("{} ({why})", node.hostname()))
        }
        _ => None,
    };
    nodes.into_iter().map(reason).collect()
}

/// A label that only the holder has is the operator's choice, and a node that is down has its own finding.
fn alone(state: &State, reports: &Reports, one: &Floating) -> Option<Finding> {
    let (holder, mut others) = (state.nodes.get(one.holder.as_ref()?)?, candidates(state, one));
    others.retain(|node| !is_holder(one, node));
    let reasons = obstacles(reports, one, others).filter(|all| !all.is_empty())?;
    let reasons = list(&Vec::from_iter(reasons.iter().map(String::as_str)));
    let what = format!("no node could take over the address from {}: {reasons}", holder.hostname());
    let remedy = "give a second node a link to that subnet, and make sure the managers can reach its port \
         2377/tcp";
    let object = format!("address {}", one.address);
    Some(finding(Severity::Warning, Fault::AddressAlone, &object, what, remedy.to_owned()))
}

fn fault(state: &State, reports: &Reports, one: &Floating) -> Option<Finding> {
    let (address, object) = (one.address, format!("address {}", one.address));
    let holder = one.holder.as_ref().and_then(|id| state.nodes.get(id));
    if let Some(holder) = holder.filter(|node| works(reports, one, node)) {
        let Fitness::Taken(mac) = fitness(reports, one, holder)? else { return None };
        let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
        let what = format!("another host is using the address, with the MAC address {mac}");
        let remedy = format!(
            "remove the address from that host and from the DHCP range, or delete it here: \
             `shoal address rm {address}`"
        );
        return Some(finding(Severity::Critical, Fault::AddressTaken, &object, what, remedy));
    }
    // While a node is fit or has not answered, the address is about to move.
    let reasons = obstacles(reports, one, candidates(state, one))?;
    let what = match &one.node_label {
        Some(label) if reasons.is_empty() => format!("no ready node has the label {label}"),
        _ => format!(
            "no node can hold the address: {}",
            list(&Vec::from_iter(reasons.iter().map(String::as_str)))
        ),
    };
    let remedy = format!(
        "fix this on at least one node, or delete the address: `shoal address rm {address}`"
    );
    Some(finding(Severity::Critical, Fault::AddressDown, &object, what, remedy))
}
