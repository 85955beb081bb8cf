//! Cluster DNS. [`NameTable`] has the names of each network and is pure. [`NameServer`] answers one
//! container at 127.0.0.11 in its network namespace; the kernel repeats its answers. [`Forwarder`]
//! queries resolvers for all other names. [`PublicZone`] has the names for clients outside the
//! cluster, and is pure, too. A [`ServicePolicy`] limits the other names of a service.
//! The `shoal net` process runs them (`shoal-net`, `containers.rs`).
//!
//! The name servers run on hickory. Their tokio tasks are on one thread, `dns`, which ends with the
//! [`NameServerState`]:
//!
//! - two for each name server: one accepts connections, and hickory's receives datagrams;
//! - one for each datagram, which answers without waiting;
//! - one for each query over UDP that is forwarded;
//! - one for each lookup at the resolvers, which its queries share, and which ends within seconds;
//! - one for each resolver that is down, which probes it until its [`Forwarder`] is dropped;
//! - one for each TCP connection, with all its queries.
//!
//! Dropping a [`NameServerHandle`] cancels the tasks of its server, and their clients get no response.

mod answer;
mod cache;
mod forward;
mod kernel;
mod listener;
mod lookups;
mod map_change;
mod name;
mod policies;
mod ports;
mod query;
mod relayed;
mod response;
mod searches;
mod server;
mod slots;
mod table;
mod zone;

pub use forward::{
    DomainResolver, Forwarder, MAX_CONTAINER_QUERIES, MAX_FORWARDED_QUERIES, SocketFactory,
};
pub use kernel::ProgramLink;
pub use lookups::{LOOKUP_BOUNDS, LookupCounts, Lookups, NameLookups, ServiceLookups};
pub use name::search_domain;
pub use policies::{MAX_ADDRESSES, NameRefusal, RefusedName, ServicePolicy};
pub use ports::NamedPort;
pub use server::{
    NAME_SERVER, NAME_SERVER_SOCKET, NameServer, NameServerError, NameServerHandle,
    NameServerState, QueryCounts,
};
pub use table::{NameChange, NameTable, Scope, ServiceNames, TASK_TTL, VIP_TTL, is_wildcard};
pub use zone::{PublicZone, ZoneChange, serve_public};
