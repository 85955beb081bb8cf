//! Certificates of nodes: signatures, expiry, renewal, acceptance, and rotations of the root. Keys
//! and signatures are modelled as names: a root is identified by its digest, and forgery does not
//! occur.
//!
//! Real functions are [`shoal_decisions::renewal_at`], [`shoal_decisions::plan_root`],
//! [`shoal_decisions::Renewals`] and [`shoal_decisions::complete_rotation`]. The logic of
//! `control/wire/identity`, of `ca/certificates.rs`, `ca/membership.rs` and `leader/rotation.rs` in
//! `control/manager/leader`, and of `control/shoal/src/role.rs` is copied.
mod authority;
mod clocks;
mod renewal;
mod rotation;

pub(crate) use authority::{Issued, is_member, proof};
pub(crate) use rotation::{Rotation, rotated};

use crate::{
    config::Config,
    event::Event,
    rng::Rng,
    time::{EPOCH, Ns},
    world::World,
};
use shoal_decisions::renewal_at;
use shoal_model::{Role, Timestamp};

/// The begin of a certificate is this long before its signature (`control/wire/identity`).
const BACKDATE: i64 = 3_600_000_000_000;

/// The first root.
pub(crate) const FIRST_ROOT: &str = "root-0";

/// A node's certificate.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Certificate {
    pub(crate) node: String,
    pub(crate) role: Role,
    /// The root that signed it.
    pub(crate) root: String,
    /// The root that cross-signed that one, if the certificate was made during a rotation.
    pub(crate) crossed: Option<String>,
    pub(crate) begin: Timestamp,
    pub(crate) end: Timestamp,
}

impl Certificate {
    /// Whether it chains to one of the trusted roots.
    pub(crate) fn chains_to(&self, trust: &[String]) -> bool {
        trust.iter().any(|root| *root == self.root || Some(root) == self.crossed.as_ref())
    }

    pub(crate) fn is_in_time(&self, now: Timestamp) -> bool {
        self.begin <= now && now <= self.end
    }
}

/// Certificate and trusted roots of a host. They are on disk, and survive the daemon.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    pub(crate) certificate: Certificate,
    pub(crate) trust: Vec<String>,
}

/// A daemon's certificate data in memory.
pub(crate) struct NodeIdentity {
    /// `None` until it has joined.
    pub(crate) tls: Option<Tls>,
    /// A copy of its last certificate as a manager, which it should not use any more.
    former: Option<Tls>,
    /// When the next certificate is requested, by the host's clock.
    renewal: Timestamp,
    /// Roots that a manager sent.
    wanted: Option<Vec<String>>,
    /// Role that a manager sent.
    role: Option<Role>,
    /// Number of the present timer; events of earlier ones are ignored.
    timer: u64,
    /// Whether a request is in progress, the number of attempts, and the pause after the next
    /// failure.
    asking: bool,
    attempts: usize,
    pause: Ns,
}

/// Certificates in a simulation that has them.
pub(crate) struct Identities {
    pub(crate) keepers: Vec<NodeIdentity>,
    pub(crate) rng: Rng,
    /// Lifetime of nodes' certificates.
    lifetime: i64,
}

impl Identities {
    /// All hosts have just joined; the first one signed their certificates.
    pub(crate) fn of(config: &Config, skews: &[i64]) -> Option<Identities> {
        let certs = config.certificates.as_ref()?;
        let now = Timestamp(EPOCH + skews.first().copied().unwrap_or(0));
        let node_identity = |host: usize| {
            let role = if host < config.managers { Role::Manager } else { Role::Worker };
            let certificate = Certificate {
                node: format!("node-{host}"),
                role,
                root: FIRST_ROOT.to_owned(),
                crossed: None,
                begin: Timestamp(now.0 - BACKDATE),
                end: Timestamp(now.0 + certs.lifetime),
            };
            NodeIdentity::of(Some(Tls { certificate, trust: vec![FIRST_ROOT.to_owned()] }))
        };
        Some(Identities {
            keepers: (0..config.hosts).map(node_identity).collect(),
            rng: certs.rng.clone(),
            lifetime: certs.lifetime,
        })
    }
}

impl NodeIdentity {
    fn of(tls: Option<Tls>) -> NodeIdentity {
        let renewal = tls.as_ref().map_or(Timestamp(i64::MAX), due);
        NodeIdentity {
            tls,
            former: None,
            renewal,
            wanted: None,
            role: None,
            timer: 0,
            asking: false,
            attempts: 0,
            pause: renewal::FIRST_PAUSE,
        }
    }
}

/// When a certificate is renewed.
fn due(tls: &Tls) -> Timestamp {
    let certificate = &tls.certificate;
    renewal_at(&certificate.node, [certificate.begin, certificate.end])
}

impl World {
    pub(crate) fn tls(&self, host: usize) -> Option<&Tls> {
        self.identities.as_ref()?.keepers.get(host)?.tls.as_ref()
    }

    fn node_identity(&mut self, host: usize) -> Option<&mut NodeIdentity> {
        self.identities.as_mut()?.keepers.get_mut(host)
    }

    /// Gives every host a certificate.
    pub(crate) fn begin_identities(&mut self) {
        if self.identities.is_none() {
            return;
        }
        for host in 0..self.config.hosts {
            self.arm(host);
            self.certificate_ends(host);
        }
        self.after(self.config.fault_gap, Event::ImpersonateManager);
    }

    /// Repairs hosts whose certificate expired while they were away. A worker leaves and joins
    /// again. A manager would do so, too, but the set of managers is fixed here: it gets another
    /// certificate.
    pub(crate) fn replace_expired_certificates(&mut self) {
        let ended = |world: &World, host: usize| {
            let now = world.wall(host);
            world.tls(host).is_some_and(|tls| !tls.certificate.is_in_time(now))
        };
        let hosts: Vec<usize> = (0..self.config.hosts).filter(|h| ended(self, *h)).collect();
        for host in hosts {
            if host >= self.config.managers {
                self.rejoin(host);
                continue;
            }
            let Some(cluster) = self.checks.state().cluster.clone() else { continue };
            let node = self.agents[host].node_id.clone();
            let now = self.wall(host);
            if let Some(tls) = self.signed(&cluster, &node, Role::Manager, now) {
                self.put_in_force(host, tls);
            }
        }
    }

    /// Whether host `a` and the manager on host `m` accept each other, by the clock and the roots
    /// of each.
    pub(crate) fn can_connect(&self, a: usize, m: usize) -> bool {
        if self.identities.is_none() {
            return true;
        }
        let (Some(client), Some(server)) = (self.tls(a), self.tls(m)) else { return false };
        server.certificate.role == Role::Manager
            && self.believes(a, client, server)
            && self.accepts_client(m, client)
    }

    fn believes(&self, host: usize, own: &Tls, other: &Tls) -> bool {
        other.certificate.chains_to(&own.trust) && self.wall(host) <= other.certificate.end
    }

    /// Whether the manager on host `m` accepts a client's certificate.
    fn accepts_client(&self, m: usize, client: &Tls) -> bool {
        self.tls(m).is_some_and(|own| self.believes(m, own, client))
    }
}
