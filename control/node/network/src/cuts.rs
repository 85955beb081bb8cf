//! Predicts which connections a deployment would cut. Pure.
//!
//! Each node reports its [`NodeRecords`]. A manager asks of each recorded call whether the cluster
//! admits it before and after the deployment, and reports the calls that fare worse.
mod admission;
mod reach;
pub(crate) mod records;
mod report;
#[cfg(test)]
mod tests;

pub use records::NodeRecords;

use admission::{Doubt, Reason, Verdict};
use reach::{Key, Member, Reach};
use records::{Call, MemberId, Open, Port, Source, Target};
use report::{Caller, Report};
use shoal_model::{Service, State, is_proxy};
use shoal_policy::Cuts;
use shoal_routes::{OUTSIDE_CALLER, RequestOverview, RouteTable, Succession, successions};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// A cluster before and after a deployment that may cut connections.
pub struct Prediction {
    before: Reach,
    after: Reach,
    /// The services and containers behind the ids in the nodes' records.
    members: BTreeMap<MemberId, Key>,
    /// The services that the client may see. `None`: it sees everything.
    visible: Option<BTreeSet<Key>>,
    /// What becomes of the routes to each service, unless they keep working.
    routes: BTreeMap<Key, Verdict>,
    watched: Vec<String>,
}

/// What the cluster knows about its connections.
#[derive(Default)]
pub struct Evidence {
    /// By node id.
    pub nodes: BTreeMap<String, NodeRecords>,
    /// The leader's figures of proxied requests, if it has responded.
    pub requests: Option<RequestOverview>,
    /// Sentences about what is missing.
    pub gaps: Vec<String>,
}

impl Prediction {
    /// `None` if no change can cut a connection. `routes` compiles a state's routes, and `may_see`
    /// is set for a client that is limited to some stacks.
    pub fn new(
        before: &State,
        after: &State,
        routes: &dyn Fn(&State) -> RouteTable,
        may_see: Option<&dyn Fn(&Service) -> bool>,
    ) -> Option<Prediction> {
        let specs = before.services.values().map(|service| &service.spec);
        if specs.eq(after.services.values().map(|service| &service.spec)) {
            return None;
        }
        let visible = may_see.map(|may_see| {
            let services = before.services.values().filter(|service| may_see(service));
            services.map(|service| Key::of(service.name())).collect()
        });
        let mut prediction = Prediction {
            before: Reach::of(before),
            after: Reach::of(after),
            members: BTreeMap::new(),
            visible,
            routes: BTreeMap::new(),
            watched: Vec::new(),
        };
        prediction.follow_routes(before, after, routes);
        let narrowed = prediction.before.narrowed_in(&prediction.after);
        if narrowed.is_empty() && prediction.routes.is_empty() {
            tracing::debug!("no change of a deployment can cut a connection");
            return None;
        }
        prediction.watched = prediction.before.watched_near(&narrowed);
        prediction.members = members(before);
        Some(prediction)
    }

    /// The ids of the watched services whose records matter.
    pub fn watched(&self) -> &[String] {
        &self.watched
    }

    /// Puts the recorded calls through the cluster's rules.
    pub fn cuts(mut self, evidence: &Evidence) -> Cuts {
        for (id, name) in evidence.nodes.values().flat_map(|node| &node.on_bridge) {
            let key = *self.members.entry(*id).or_insert(Key::Container(*id));
            self.before.join_bridge(key, name);
            self.after.join_bridge(key, name);
        }
        let mut report = Report::new(self.visible.as_ref());
        let mut inside: BTreeMap<Pair, Open> = BTreeMap::new();
        for (node, records) in &evidence.nodes {
            for record in &records.calls {
                match self.pair(&record.call) {
                    Some(pair) => inside.entry(pair).or_default().add(record.open),
                    None => self.check_edge(node, &record.call, record.open.count(), &mut report),
                }
            }
            for (service, seconds) in &records.watched_seconds {
                self.member(*service).inspect(|service| report.add_watch(service, *seconds));
            }
        }
        for pair in evidence.requests.iter().flat_map(|requests| self.requested(requests)) {
            inside.entry(pair).or_default();
        }
        for (pair, open) in inside {
            self.check_pair(pair, open.count(), &mut report);
        }
        report.finish(evidence)
    }

    fn member(&self, id: MemberId) -> Option<&Member> {
        self.before.get(*self.members.get(&id)?)
    }

    fn pair(&self, call: &Call) -> Option<Pair> {
        let (Source::Member(from), Target::Member(to)) = (&call.from, &call.to) else {
            return None;
        };
        Some(Pair { from: *self.members.get(from)?, to: *self.members.get(to)?, port: call.port })
    }

    /// The leader counts requests without their ports, so each mesh port is tried.
    fn requested(&self, requests: &RequestOverview) -> Vec<Pair> {
        let mut pairs = Vec::new();
        for figures in &requests.pairs {
            let Some(service) = self.before.get(Key::of(&figures.service)) else { continue };
            let to = service.key;
            if figures.caller == OUTSIDE_CALLER {
                pairs.push(Pair { from: Key::Proxy, to, port: Port::NONE });
            } else if let Some(caller) = self.before.named(&figures.caller) {
                let ports = service.http_ports.iter().copied().map(Port::tcp);
                pairs.extend(ports.map(|port| Pair { from: caller.key, to, port }));
            }
        }
        pairs
    }

    /// Checks calls within the cluster.
    fn check_pair(&self, Pair { from, to, port }: Pair, open: u64, report: &mut Report<'_>) {
        let Some(target) = self.before.get(to) else { return };
        if from == Key::Proxy {
            if let Some(verdict) = self.routes.get(&to).filter(|_| report.sees(target)) {
                report.add(Caller::Proxy, target.name.clone(), open, verdict.clone());
            }
            return;
        }
        let Some(caller) = self.before.get(from) else { return };
        let Some(next_caller) = self.after.caller_after(caller, &self.before) else { return };
        let is_renamed_itself = from == to && next_caller.key != from;
        if is_renamed_itself || !report.sees(caller) && !report.sees(target) {
            return;
        }
        let next = match self.after.target_after(target, next_caller) {
            Some(next_target) => admission::inside(next_caller, next_target, port)
                .or(|| admission::lost_names([caller, target], [next_caller, next_target])),
            None => Verdict::Rejected(Reason::Removed),
        };
        let verdict = next.compared_to(&admission::inside(caller, target, port));
        let target = format!("{}{port}", report.target(target));
        report.add(report.caller(caller, next_caller), target, open, verdict);
    }

    /// Checks calls that enter or leave the cluster.
    fn check_edge(&self, node: &str, call: &Call, open: u64, report: &mut Report<'_>) {
        match (call.from, &call.to) {
            (client, Target::Published(address)) => {
                let at = SocketAddr::new(*address, call.port.number);
                let protocol = call.port.protocol;
                let owner = self.before.publisher(at, protocol, node);
                let Some(owner) = owner.filter(|owner| report.sees(owner)) else { return };
                let next = match self.after.publisher_after(owner, at, protocol) {
                    Some(next) => admission::published(client, next, at, protocol),
                    None => Verdict::Rejected(Reason::Removed),
                };
                let verdict = next.compared_to(&admission::published(client, owner, at, protocol));
                let port = call.port.to_string();
                let target = format!("published port {} of {}", port.replace(':', ""), owner.name);
                report.add(Caller::from(client), target, open, verdict);
            }
            (Source::Member(id), Target::Outside(destination)) => {
                let Some(caller) = self.member(id).filter(|caller| report.sees(caller)) else {
                    return;
                };
                let Some(next) = self.after.caller_after(caller, &self.before) else { return };
                let verdict = admission::outbound(next, destination, call.port)
                    .compared_to(&admission::outbound(caller, destination, call.port));
                let target = format!("{destination}{}", call.port);
                report.add(report.caller(caller, next), target, open, verdict);
            }
            // One end has left the cluster.
            _ => {}
        }
    }

    fn follow_routes(
        &mut self,
        before: &State,
        after: &State,
        routes: &dyn Fn(&State) -> RouteTable,
    ) {
        let key = |state: &State, id: &str| Some(Key::of(state.services.get(id)?.name()));
        let mut sites: BTreeMap<Key, Vec<Verdict>> = BTreeMap::new();
        for succession in successions(&routes(before), &routes(after)) {
            let Succession { site, origin, services, successors, has_new_guard } = succession;
            let is_visible =
                self.visible.as_ref().is_none_or(|own| own.contains(&Key::of(&origin)));
            let site = if is_visible { site } else { "another stack's site".to_owned() };
            let verdict = match successors {
                None => Verdict::Rejected(Reason::NoRoute(site)),
                Some(ids) => {
                    let servers = ids.iter().map(|id| {
                        // Standalone containers have no policy.
                        let service = key(after, id).and_then(|key| self.after.get(key));
                        service.map_or(Verdict::Admitted, admission::routed)
                    });
                    match servers.min().unwrap_or(Verdict::Admitted) {
                        Verdict::Admitted if has_new_guard => Verdict::Unknown(Doubt::Guard(site)),
                        verdict => verdict,
                    }
                }
            };
            for service in services.iter().filter_map(|id| self.before.get(key(before, id)?)) {
                let verdict = verdict.clone().compared_to(&admission::routed(service));
                sites.entry(service.key).or_default().push(verdict);
            }
        }
        self.routes = sites.into_iter().map(|(key, all)| (key, admission::of_sites(all))).collect();
        self.routes.retain(|_, verdict| *verdict != Verdict::Admitted);
    }
}

/// Calls between two services or containers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    from: Key,
    to: Key,
    port: Port,
}

fn members(state: &State) -> BTreeMap<MemberId, Key> {
    let mut members = BTreeMap::new();
    for service in state.services.values() {
        let key = Key::of(service.name());
        members.insert(MemberId::of(&service.id), key);
        members
            .extend(state.tasks_of_service(&service.id).map(|task| (MemberId::of(&task.id), key)));
    }
    for attached in state.nodes.values().flat_map(|node| &node.attachments) {
        let key =
            if is_proxy(&attached.container) { Key::Proxy } else { Key::of_attached(attached) };
        members.insert(MemberId::of(&attached.container), key);
    }
    members
}
