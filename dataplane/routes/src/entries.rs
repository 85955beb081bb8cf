//! What a node's proxy is given.
use crate::{RouteTable, Settings, Share};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    sync::Arc,
};
use zeroize::Zeroizing;

/// All that the leader gives to the proxies, by keys that mean nothing to them.
pub type Entries = BTreeMap<String, Arc<Entry>>;

/// One part of that, which changes by itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Entry {
    /// The settings, and the routes that were made with them.
    Routes(Box<(Settings, RouteTable)>),
    /// A certificate. Of several for one name, that with the highest rank is served.
    Certificate {
        /// Its names in lower case, with `*.` before wildcards. The default certificate has none.
        names: Vec<String>,
        /// Its rank.
        rank: i64,
        /// Chain and key.
        pem: KeyedChain,
    },
    /// The answer at `/.well-known/acme-challenge/TOKEN`.
    HttpChallenge {
        /// The token.
        token: String,
        /// The body.
        answer: String,
    },
    /// The certificate for handshakes with the protocol `acme-tls/1`.
    AlpnChallenge {
        /// The name that is proved.
        name: String,
        /// Certificate and key.
        pem: KeyedChain,
    },
}

/// A chain of certificates and its private key, in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedChain {
    /// The chain, the server's certificate first.
    pub chain: String,
    /// The key.
    pub key: Zeroizing<String>,
}

impl fmt::Debug for KeyedChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyedChain").finish_non_exhaustive()
    }
}

/// The tasks of the services that the proxy connects to, by the services' ids.
pub type Backends = BTreeMap<String, ServiceTasks>;

/// The tasks of one service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceTasks {
    /// Name of the service.
    pub name: String,
    /// The addresses of those that serve, by their ids.
    pub serving: BTreeMap<String, IpAddr>,
    /// Ids of those on nodes that do not answer, while others serve. Requests do not wait for them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<String>,
    /// Whether tasks pass Traefik's checks on their own nodes, by task and then by [`crate::TaskCheck::id`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checked: BTreeMap<String, BTreeMap<String, bool>>,
    /// Ids of the tasks that get a route's requests first.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub preferred: BTreeSet<String>,
    /// Open requests at which a task is no longer preferred: `shoal.lb.spill-at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spill_at: Option<u16>,
    /// Whether it has others, which start or stop. Then a request is worth holding while none serves.
    pub is_changing: bool,
    /// Whether those others only fail a readiness check. They keep their connections, and requests are held
    /// only briefly.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_withdrawn: bool,
    /// Whether all requests of a client go to one task: `shoal.lb.affinity`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_affinity: bool,
    /// How long a request waits for a task at least: `shoal.lb.wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u8>,
    /// Whether none serves, and a task waits until another one has stopped.
    pub has_successor: bool,
    /// Whether a request makes the leader start a task if there is none: `shoal.scale.min=0`.
    pub wakes: bool,
    /// The services that get a share of the requests of its routes. They are among the [`Backends`], too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub canaries: Vec<Share>,
}

impl ServiceTasks {
    /// A preferred task comes first while it has fewer open requests than this.
    pub fn spill_limit(&self) -> u32 {
        self.spill_at.map_or(u32::MAX, u32::from)
    }
}

/// Stands between an alias of the proxy and the name of its network. In this form the aliases are
/// those of the proxies' addresses on `ingress`, which every node knows, and which has no names.
pub const ALIAS_ON: char = '@';
