//! Rotation of the root CA: the effect of a request, and the order in which nodes renew.
//!
//! ```text
//!                  Generate, Begin                   every node's certificate
//!   one root ───────────────────────▶ rotating ─────────────────────────────▶ one root, the next
//!      ▲                               │  │  ▲       is signed by the next
//!      └───────────── Adopt ───────────┘  └──┘
//!                                      Generate, Begin: towards another root
//!                                      Rekey: the same root, by another key or an external CA
//! ```
//!
//! Its progress is stored in the cluster ([`shoal_model::RootRotation`]) and in the nodes
//! ([`shoal_model::NodeTls`]), so that a new leader can continue. Only the leader remembers which
//! nodes it has asked to renew. A node ignores a second request.
use shoal_model::{
    Cluster, JoinTokens, NodeState, State, Timestamp,
    bugs::{self, Bug},
};
use std::{collections::BTreeMap, time::Duration};

/// Maximum number of nodes that renew at a time (swarmkit's value).
pub const MAX_RENEWING: usize = 30;

/// Time after which a node is asked again if it has not renewed. Others can renew in its place.
pub const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// A certificate is renewed between these percentages of its lifetime (swarmkit's values).
const RENEWED_FROM: i64 = 50;
const RENEWED_UNTIL: i64 = 80;

/// The begin of a certificate is this long before its signature, for nodes whose clock is behind
/// (`shoal_identity`).
const BACKDATE: Duration = Duration::from_secs(3600);

/// No certificate is used for longer, however far a wrong clock has moved its end.
const MAX_AGE: Duration = Duration::from_secs(365 * 86_400);

/// When a node renews a certificate with this begin and end. The lifetime counts from the
/// signature. Otherwise half of the shortest one, of one hour, would already be over, and the node
/// would renew all the time.
///
/// The point in time depends on the random node id, so that a restart does not postpone it.
pub fn renewal_at(node_id: &str, [begin, end]: [Timestamp; 2]) -> Timestamp {
    let hash =
        node_id.bytes().fold(0_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    let choices = RENEWED_UNTIL.abs_diff(RENEWED_FROM) + 1;
    let percent = RENEWED_FROM + i64::try_from(hash % choices).unwrap_or(0);
    let whole = end.since(begin);
    let signed = begin.after(BACKDATE.min(whole / 2));
    let left = i64::try_from(end.since(signed).as_nanos()).unwrap_or(i64::MAX);
    Timestamp(signed.0.saturating_add(left / 100 * percent)).min(signed.after(MAX_AGE))
}

/// Whether a certificate with this begin and end is valid by this clock.
pub fn is_valid_at([begin, end]: [Timestamp; 2], now: Timestamp) -> bool {
    (begin..=end).contains(&now)
}

/// Whether a node renews its certificate now. One from the future is replaced like an expired one,
/// because external CAs reject it.
pub fn is_renewal_due(node_id: &str, validity: [Timestamp; 2], now: Timestamp) -> bool {
    !is_valid_at(validity, now) || now >= renewal_at(node_id, validity)
}

/// The lifetime of the successor of a certificate that begins at `begin`. If that is in the future,
/// the signer cannot tell whether its clock was ahead or is behind, so the successor covers both times.
pub fn successor_lifetime(usual: Duration, begin: Timestamp, now: Timestamp) -> Duration {
    if begin > now { usual + begin.after(BACKDATE).since(now) } else { usual }
}

/// A user's request for the root.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RootChangeRequest<'a> {
    /// Certificate, PEM, formatted as the cluster does.
    pub certificate: Option<&'a str>,
    /// Whether the request contains its key.
    pub key: bool,
    /// `ForceRotate`: a number that differs from the present one requests a new root.
    pub force: u64,
}

/// Effect of a request on the root.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RootChange {
    /// No change.
    Keep,
    /// The cluster makes a new root and rotates to it.
    Generate,
    /// The cluster rotates to the given root.
    Begin,
    /// The given root is the present one: a rotation is cancelled, and the given key is used.
    Adopt,
    /// The given root is the next one already: only its key changes.
    Rekey,
}

/// An external CA that must be reachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequiredCa {
    /// The CA of the present root, whose key the cluster does not have.
    Current,
    /// The CA of the given root, which came without its key.
    Desired,
    /// The CA of the next root.
    Next,
}

impl RequiredCa {
    /// Docker's name.
    pub fn as_str(self) -> &'static str {
        match self {
            RequiredCa::Current => "current",
            RequiredCa::Desired => "desired",
            RequiredCa::Next => "next",
        }
    }
}

/// Signer of the next root's certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrossSigner {
    /// The present root's key, which the cluster has.
    Key,
    /// The present root's external CA.
    External,
}

/// Result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RootPlan {
    /// Effect on the root.
    pub change: RootChange,
    /// External CAs that must be reachable.
    pub needed: Vec<RequiredCa>,
    /// For [`RootChange::Generate`] and [`RootChange::Begin`].
    pub signer: Option<CrossSigner>,
}

/// Why a request is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RootRefusal {
    /// Docker's text.
    #[error("if a signing CA key is provided, the signing CA cert must also be provided")]
    KeyAlone,
    /// Docker's text: neither key is available, so the next root cannot be cross-signed.
    #[error(
        "rotating from one external CA to a different external CA is not supported; rotate to a \
         root whose key you provide first"
    )]
    BothExternal,
}

/// Decides about a request by swarmkit's rules.
pub fn plan_root(
    present: &Cluster,
    request: RootChangeRequest<'_>,
) -> Result<RootPlan, RootRefusal> {
    let has_key = !present.root_key.is_empty();
    let rotation = present.root_rotation.as_ref();
    let forced = present.spec.ca_config.as_ref().and_then(|c| c.force_rotate).unwrap_or(0);
    let change = match request.certificate {
        None if request.key => return Err(RootRefusal::KeyAlone),
        None if request.force != forced => RootChange::Generate,
        None => RootChange::Keep,
        Some(given) if given == present.root_certificate => RootChange::Adopt,
        Some(given) if rotation.is_some_and(|r| r.certificate == given) => RootChange::Rekey,
        Some(_) => RootChange::Begin,
    };
    let mut needed = Vec::new();
    let gets_key = change == RootChange::Adopt && request.key;
    if !has_key && !gets_key {
        needed.push(RequiredCa::Current);
    }
    if request.certificate.is_some() && !request.key {
        needed.push(RequiredCa::Desired);
    }
    if change == RootChange::Keep && rotation.is_some_and(|r| r.key.is_empty()) {
        needed.push(RequiredCa::Next);
    }
    let new_key = change == RootChange::Generate || request.key;
    let signer = match change {
        RootChange::Generate | RootChange::Begin => Some(match (has_key, new_key) {
            (true, _) => CrossSigner::Key,
            (false, true) => CrossSigner::External,
            (false, false) => return Err(RootRefusal::BothExternal),
        }),
        _ => None,
    };
    Ok(RootPlan { change, needed, signer })
}

/// The next step of a rotation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RenewalStep {
    /// Nodes that are asked to renew.
    pub notify: Vec<String>,
    /// All nodes have certificates of the next root, which now becomes the present one.
    pub finish: bool,
    /// When to check again if nothing changes.
    pub due: Option<Timestamp>,
}

/// Nodes that were asked to renew, with the time. A new leader starts with an empty list.
#[derive(Debug, Default)]
pub struct Renewals {
    /// Digest of the next root.
    root: String,
    notified: BTreeMap<String, Timestamp>,
}

impl Renewals {
    /// The next step. Nodes without a connection are not asked, but the rotation waits for them.
    pub fn step(&mut self, state: &State, now: Timestamp) -> RenewalStep {
        let rotation = state.cluster.as_ref().and_then(|c| c.root_rotation.as_ref());
        let Some(rotation) = rotation else {
            self.notified.clear();
            return RenewalStep::default();
        };
        if self.root != rotation.digest {
            self.root.clone_from(&rotation.digest);
            self.notified.clear();
        }
        if all_renewed(state) {
            return RenewalStep { finish: true, ..RenewalStep::default() };
        }
        self.notified.retain(|id, _| {
            let node = state.nodes.get(id);
            node.is_some_and(|n| !has_renewed(n, &self.root) && n.status.state == NodeState::Ready)
        });
        let is_waited_for = |at: &Timestamp| now.since(*at) < RENEWAL_TIMEOUT;
        let renewing = self.notified.values().filter(|at| is_waited_for(at)).count();
        let behind = state.nodes.values().filter(|n| {
            n.status.state == NodeState::Ready
                && !has_renewed(n, &self.root)
                && !self.notified.get(&n.id).is_some_and(is_waited_for)
        });
        // Nodes that were never asked come first, then those that were asked longest ago.
        let mut behind: Vec<(Option<Timestamp>, &String)> =
            behind.map(|n| (self.notified.get(&n.id).copied(), &n.id)).collect();
        behind.sort();
        let notify = behind.into_iter().take(MAX_RENEWING.saturating_sub(renewing));
        let notify: Vec<String> = notify.map(|(_, id)| id.clone()).collect();
        self.notified.extend(notify.iter().map(|id| (id.clone(), now)));
        let first = self.notified.values().filter(|at| is_waited_for(at)).min();
        RenewalStep { notify, finish: false, due: first.map(|at| at.after(RENEWAL_TIMEOUT)) }
    }
}

/// Whether all nodes have a certificate of the next root.
pub fn all_renewed(state: &State) -> bool {
    let rotation = state.cluster.as_ref().and_then(|c| c.root_rotation.as_ref());
    let is_done = |node: &shoal_model::Node, root: &str| {
        has_renewed(node, root)
            || node.status.state == NodeState::Down && bugs::active(Bug::EndRotationEarly)
    };
    rotation.is_some_and(|r| state.nodes.values().all(|node| is_done(node, &r.digest)))
}

fn has_renewed(node: &shoal_model::Node, root: &str) -> bool {
    node.tls.as_ref().and_then(|tls| tls.root.as_deref()) == Some(root)
}

/// The cluster after its rotation: the next root replaces the present one. Join tokens contain the
/// root's digest, so they change.
pub fn complete_rotation(cluster: &Cluster, join_tokens: JoinTokens) -> Option<Cluster> {
    let mut cluster = cluster.clone();
    let next = cluster.root_rotation.take()?;
    (cluster.root_certificate, cluster.root_key) = (next.certificate, next.key);
    cluster.join_tokens = join_tokens;
    Some(cluster)
}

#[cfg(test)]
mod tests;
