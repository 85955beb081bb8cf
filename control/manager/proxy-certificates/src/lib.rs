//! Gets the HTTP proxy's certificates from an ACME server, the cluster's own CA or secrets
//! (`docs/design/proxy.md`). The leader runs it. It must not act on a step of an order before that
//! step is stored, so that the next leader can continue.
//!
//! All state is in [`Records`], which the cluster stores. The leader calls [`run`], which keeps a
//! tokio task for each open order and one for look-ups; they end when it is dropped. Pure are the
//! other functions but [`check_resolver`] and [`use_proxies_of`], and the modules `needs`, `covers`,
//! `plan`, `retry` and `status`.
#![forbid(unsafe_code)]

mod account;
mod addresses;
mod authority;
mod covers;
mod dns;
mod fitness;
mod names;
mod needs;
mod order;
mod pem;
mod plan;
mod profiles;
mod proofs;
mod records;
mod retry;
mod status;
mod store;
mod survey;
mod task;
mod web;

pub use fitness::{Unfit, check_resolver, default_entry};
pub use records::{entries, imported, own_root};
pub use status::statuses;
pub use task::run;
pub use web::{client as web_client, use_proxies_of};

use shoal_common::boxed;
pub use shoal_labels::CERTIFICATE as OWN_LABEL;
use shoal_routes::{Settings, WantedCertificate};
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};
use zeroize::Zeroizing;

/// A stored piece of JSON, of less than 400 KB. Also the content of a secret.
pub type Record = Zeroizing<Vec<u8>>;

/// All records, by keys of at most 200 printable ASCII characters.
pub type Records = BTreeMap<String, Arc<Record>>;

/// Records to write, by their keys. `None` removes one.
pub type Writes = BTreeMap<String, Option<Record>>;

/// What the cluster asks for.
#[derive(Clone, PartialEq, Default)]
pub struct Inputs {
    /// The proxy's settings.
    pub settings: Settings,
    /// What the routes want.
    pub wanted: Vec<WantedCertificate>,
    /// The contents of the secrets with [`OWN_LABEL`], by their names.
    pub own: BTreeMap<String, Arc<Record>>,
    /// The addresses of the nodes with the proxy.
    pub node_addresses: Vec<IpAddr>,
}

/// The cluster, as its leader sees it.
#[boxed]
pub trait Cluster: Send + Sync + 'static {
    /// The records, with the effect of every `put` that has returned.
    fn records(&self) -> Records;

    /// One of them.
    fn record(&self, key: &str) -> Option<Arc<Record>>;

    /// Writes or removes records, durably. An error means that the leadership may be lost, and that
    /// only some may be written.
    async fn put(&self, writes: &Writes) -> Result<(), String>;

    /// Returns when all proxies that are up serve what the records say now, or after a bound.
    async fn published(&self);

    /// The content of a secret.
    fn secret(&self, name: &str) -> Option<Record>;
}

// All times in this crate are seconds since 1970, and spans are seconds.
const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
