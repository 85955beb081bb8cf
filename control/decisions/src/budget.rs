//! Refuses the one change of a service with which a node's table would not fit into its maps. A node
//! refuses such a table whole, and with it the changes of all other services.
//!
//! A node has the entries of the routing mesh and of the networks of its tasks. The entries are counted
//! from the specifications, so that tasks count before they exist.
use crate::spec::network_of;
use shoal_maps::{MAX_ALLOWED_PAIRS, MAX_BACKENDS, MAX_CLIENT_RULES, MAX_ENDPOINTS, MAX_VIPS};
use shoal_model::{
    Mode, Network, ObjectKind, Scaling, ServiceOptions, State, attachments, docker,
    uses_routing_mesh, uses_vip,
};
use std::{
    array,
    collections::{BTreeMap, BTreeSet},
};

const FEWER_TASKS: &str = "use fewer replicas, or attach services to fewer networks";

/// What is counted, its bound, and the remedy.
const BOUNDS: [(&str, u32, &str); 5] = [
    ("addresses of tasks", MAX_ENDPOINTS, FEWER_TASKS),
    ("backends", MAX_BACKENDS, FEWER_TASKS),
    ("virtual addresses", MAX_VIPS, "attach services to fewer networks"),
    ("pairs of services in policies", MAX_ALLOWED_PAIRS, "name fewer services in policies"),
    ("prefixes in lists of clients", MAX_CLIENT_RULES, "list fewer or wider prefixes"),
];

/// A number for each of [`BOUNDS`].
type Entries = [u64; BOUNDS.len()];

/// Entries by the id of their network.
type Demand = BTreeMap<String, Entries>;

/// A service that does not fit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("with this service a node would have {needed} {what}, and the limit is {bound}: {remedy}")]
pub struct OverBudget {
    what: &'static str,
    needed: u64,
    bound: u32,
    remedy: &'static str,
}

/// The entries that the cluster's services need. It follows the state's changes, so a check reads
/// nodes only in a cluster that has more entries than one node could take.
#[derive(Debug, Default)]
pub struct TableBudget {
    /// Version of the state, and its number of nodes, in the last call.
    seen: Option<(u64, usize)>,
    services: BTreeMap<String, Demand>,
    networks: Demand,
    total: Entries,
    /// No service has more networks.
    most_networks: u64,
}

impl TableBudget {
    /// Checks a specification. `id` is that of its service, if it exists already.
    ///
    /// # Errors
    /// If it adds entries beyond a bound, on any node that might get one of its tasks.
    pub fn check(
        &mut self,
        state: &State,
        id: Option<&str>,
        spec: &docker::ServiceSpec,
    ) -> Result<(), OverBudget> {
        self.follow(state);
        let new = demand(state, spec);
        let old = id.and_then(|id| self.services.get(id)).cloned().unwrap_or_default();
        let ingress = state.ingress().map(|network| &network.id);
        let own: BTreeSet<&String> = new.keys().chain(ingress).collect();
        for (kind, (what, bound, remedy)) in BOUNDS.into_iter().enumerate() {
            let on = |demand: &Demand, network: &String| demand.get(network).map_or(0, |e| e[kind]);
            let asked: u64 = new.values().map(|entries| entries[kind]).sum();
            let fits = |entries: u64| entries <= u64::from(bound);
            // A first task brings all entries of its networks to its node.
            let grows = new.iter().any(|(network, entries)| {
                old.get(network).is_none_or(|had| entries[kind] > had[kind] || entries[0] > had[0])
            });
            if !grows || fits(self.total[kind] + asked) {
                continue;
            }
            let of_others = |network: &String| on(&self.networks, network) - on(&old, network);
            let everywhere = asked + own.iter().copied().map(of_others).sum::<u64>();
            let largest = self.networks.values().map(|entries| entries[kind]).max().unwrap_or(0);
            let by_task = largest * self.most_networks;
            let crowded =
                state.loads().filter(|(_, load)| !fits(everywhere + load.assigned * by_task));
            let further = crowded.map(|(node, _)| {
                let addresses = state.tasks_of_node(node).flat_map(|task| task.addresses());
                let joined: BTreeSet<&String> = addresses.map(|at| &at.network_id).collect();
                joined.difference(&own).copied().map(of_others).sum::<u64>()
            });
            let needed = everywhere + further.max().unwrap_or(0);
            if !fits(needed) {
                return Err(OverBudget { what, needed, bound, remedy });
            }
        }
        Ok(())
    }

    fn follow(&mut self, state: &State) {
        // Global services grow with the nodes.
        let seen = self.seen.filter(|(_, nodes)| *nodes == state.nodes.len());
        match seen.and_then(|(version, _)| state.touched_since(version)) {
            Some(touched) => {
                let services = touched.filter(|(kind, _)| *kind == ObjectKind::Service);
                services.for_each(|(_, id)| self.count(state, id));
            }
            None => {
                *self = TableBudget::default();
                state.services.keys().for_each(|id| self.count(state, id));
            }
        }
        self.seen = Some((state.version, state.nodes.len()));
    }

    fn count(&mut self, state: &State, id: &str) {
        if let Some(old) = self.services.remove(id) {
            self.change(&old, u64::saturating_sub);
        }
        if let Some(service) = state.services.get(id) {
            let new = demand(state, &service.spec);
            self.change(&new, u64::saturating_add);
            self.most_networks = self.most_networks.max(new.len() as u64);
            self.services.insert(id.to_owned(), new);
        }
    }

    fn change(&mut self, demand: &Demand, by: fn(u64, u64) -> u64) {
        for (network, entries) in demand {
            let changed =
                |sum: Entries| -> Entries { array::from_fn(|kind| by(sum[kind], entries[kind])) };
            self.total = changed(self.total);
            let sum = changed(self.networks.remove(network).unwrap_or_default());
            if sum != Entries::default() {
                self.networks.insert(network.clone(), sum);
            }
        }
    }
}

/// The entries of a service when it has all the tasks that it can get.
fn demand(state: &State, spec: &docker::ServiceSpec) -> Demand {
    let ingress = state.ingress().filter(|_| uses_routing_mesh(spec));
    let attached = attachments(spec).iter().filter_map(|at| network_of(state, at));
    let networks: Vec<&Network> =
        ingress.into_iter().chain(attached).filter(|n| !n.is_node_local()).collect();
    let wanted = match Mode::of(spec) {
        Mode::Replicated { replicas } => Scaling::of(spec).map_or(replicas, |scaling| scaling.max),
        Mode::ReplicatedJob { concurrent, total } => concurrent.min(total),
        Mode::Global | Mode::GlobalJob => state.nodes.len() as u64,
    };
    let tasks = networks.iter().map(|n| 1 << (32 - n.subnet.prefix())).fold(wanted, u64::min);
    let options = ServiceOptions::of(spec);
    let vips = u64::from(uses_vip(spec)) + u64::from(options.second_name().is_some());
    let members = if options.group().is_some() { shoal_model::checks::MAX_MEMBERS } else { 1 };
    // A canary's tasks are also backends of another service.
    let backends = tasks * (vips * members as u64 + u64::from(options.canary.is_some()));
    // A member's static address is one more VIP, with only its own tasks.
    let has_static = !shoal_model::FixedAddresses::of(spec.labels.as_ref()).0.is_empty();
    let member_vips = u64::from(options.group().is_some() && has_static);
    let vips = vips + member_vips;
    let backends = backends + tasks * member_vips;
    // A node has these once, so they count for the first network alone.
    let mut once = (
        (options.allow_from.iter().flatten().count() + options.limited.len()) as u64,
        ingress.map_or(0, |_| options.clients.rules().count() as u64),
    );
    let entries = |network: &Network| {
        let families = 1 + u64::from(network.subnet6.is_some());
        let (pairs, prefixes) = std::mem::take(&mut once);
        (
            network.id.clone(),
            [tasks * families, backends * families, vips * families, pairs, prefixes],
        )
    };
    networks.into_iter().map(entries).collect()
}

#[cfg(test)]
mod tests;
