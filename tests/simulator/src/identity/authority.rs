//! The managers' part: signing certificates, and accepting connections.
use super::{BACKDATE, Certificate, Tls};
use crate::{event::Event, stats::Count, world::World};
use shoal_model::{Cluster, NodeTls, Role, State, Timestamp};

/// Certificate and roots for a node.
#[derive(Clone)]
pub(crate) struct Issued(pub(super) Option<Box<Tls>>);

impl Issued {
    pub(crate) fn digest(&self) -> u64 {
        self.0.as_ref().map_or(0, |tls| tls.certificate.end.0.unsigned_abs())
    }
}

/// The signing root, and all trusted roots with the present one first.
pub(crate) fn roots(cluster: &Cluster) -> (String, Vec<String>) {
    let present = cluster.root_certificate.clone();
    match &cluster.root_rotation {
        Some(next) => (next.digest.clone(), vec![present, next.digest.clone()]),
        None => (present.clone(), vec![present]),
    }
}

/// A node's certificate data, as far as the cluster's roots prove it.
pub(crate) fn proof(cluster: &Cluster, tls: &Tls) -> NodeTls {
    let (signing, root) = (roots(cluster).0, &tls.certificate.root);
    let known = *root == signing || *root == cluster.root_certificate;
    NodeTls { root: known.then(|| root.clone()), trust: tls.trust.clone(), since: None }
}

/// Whether a manager accepts a node with a valid certificate.
pub(crate) fn is_member(state: &State, node: &str) -> bool {
    let removed = state.cluster.as_ref().is_some_and(|c| c.removed_nodes.contains_key(node));
    state.nodes.contains_key(node) && !removed
}

impl World {
    /// Signs a certificate according to the state of manager `m`. A deposed leader does not sign.
    pub(crate) fn sign(&self, m: usize, node: &str, role: Role) -> Option<Tls> {
        if !self.still_leads(m) {
            return None;
        }
        let cluster = self.peers[m].state.cluster.as_ref()?;
        self.signed(cluster, node, role, self.wall(m))
    }

    pub(super) fn signed(
        &self,
        cluster: &Cluster,
        node: &str,
        role: Role,
        now: Timestamp,
    ) -> Option<Tls> {
        let lifetime = self.identities.as_ref()?.lifetime;
        let (root, trust) = roots(cluster);
        let crossed = cluster.root_rotation.is_some().then(|| cluster.root_certificate.clone());
        let certificate = Certificate {
            node: node.to_owned(),
            role,
            root,
            crossed,
            begin: Timestamp(now.0 - BACKDATE),
            end: Timestamp(now.0 + lifetime),
        };
        Some(Tls { certificate, trust })
    }

    /// Accepts a host that joins. It gets a certificate before its node exists.
    pub(crate) fn accept_join(&mut self, host: usize, m: usize) -> bool {
        let node = self.agents[host].node_id.clone();
        let Some(tls) = self.sign(m, &node, Role::Worker) else { return false };
        self.stats.add(Count::CertificatesIssued);
        self.put_in_force(host, tls);
        true
    }

    /// From time to time a worker calls methods that only managers may call. A former manager uses
    /// its former certificate.
    pub(crate) fn impersonate_manager(&mut self) {
        let Some(identities) = self.identities.as_mut().filter(|_| self.calm.is_none()) else {
            return;
        };
        let workers = self.config.hosts - self.config.managers;
        let worker = self.config.managers + identities.rng.index(workers);
        let m = identities.rng.index(self.config.managers);
        let next = identities.rng.between(self.config.fault_gap / 8, self.config.fault_gap);
        self.after(next, Event::ImpersonateManager);
        let reaches = workers > 0 && self.hosts[worker].up && self.net.clear(worker, m);
        if !reaches || !self.hosts[m].up || !self.can_connect(worker, m) {
            return;
        }
        let node_identity = self.identities.as_ref().and_then(|i| i.keepers.get(worker));
        let Some(shown) = node_identity.and_then(|k| k.former.clone().or(k.tls.clone())) else {
            return;
        };
        if self.accepts_client(m, &shown) && self.obeys(m, worker, &shown) {
            self.check_obeyed(&shown, m);
        }
    }

    /// Whether a manager accepts a host's call to a method for managers.
    fn obeys(&self, m: usize, host: usize, tls: &Tls) -> bool {
        let node = &tls.certificate.node;
        let state = &self.peers[m].state;
        let removed = state.cluster.as_ref().is_some_and(|c| c.removed_nodes.contains_key(node));
        let of_manager = tls.certificate.role == Role::Manager;
        let leader = self.peers[m].leader;
        let is_accepted = match state.nodes.get(node).map(|n| n.role) {
            Some(Role::Manager) => true,
            // Without a leader, or if that host is the leader, the manager may not know of the
            // promotion yet.
            Some(Role::Worker) => leader.is_none_or(|leader| leader == host),
            None => !self.serves(m),
        };
        of_manager && is_accepted && !removed
    }

    /// A manager receives a node's request for a certificate, and asks the leader.
    pub(crate) fn handle_certificate_request(&mut self, host: usize, boot: u32, m: usize) {
        let refused = Issued(None);
        if !self.hosts[m].up || !self.can_renew(host, m) {
            return self.answer_issue(m, host, boot, refused);
        }
        let leader = if self.serves(m) { Some(m) } else { self.peers[m].leader };
        let asked = leader.filter(|l| {
            *l == m || self.net.clear(m, *l) && self.serves(*l) && self.can_connect(m, *l)
        });
        let node = self.agents[host].node_id.clone();
        let tls = asked.and_then(|leader| {
            let state = &self.peers[leader].state;
            let role = state.nodes.get(&node)?.role;
            Some(self.as_successor(host, self.sign(leader, &node, role)?, self.wall(leader)))
        });
        if tls.is_some() {
            self.stats.add(Count::CertificatesIssued);
            self.checks.let_in(&node, self.now);
        }
        self.answer_issue(m, host, boot, Issued(tls.map(Box::new)));
    }

    fn answer_issue(&mut self, m: usize, host: usize, boot: u32, issued: Issued) {
        // If the answer is lost, the node's request times out.
        if self.hosts[m].power && self.net.clear(m, host) {
            let delay = self.net.delay(m, host);
            self.after(delay, Event::Issued { host, boot, issued });
        }
    }
}
