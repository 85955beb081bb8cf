//! A cluster on one machine, for tests, the demo and benchmarks.
//!
//! Every node and every outside client has its own network, mount and UTS namespaces. Veth pairs
//! join them to a namespace with a bridge and routes. The host's own network is never changed.
//! [`Cluster`] is the entry point. [`Guardian`] removes the cluster even if the process that
//! created it is killed.
//!
//! The cluster needs root, and Debian's `util-linux` and `iproute2`.

mod address;
mod agents;
mod capture;
mod checks;
mod churn;
mod cleanup;
mod clock;
mod cluster;
mod datagrams;
mod delay;
mod failover;
mod firewall;
mod guardian;
mod host;
mod http;
mod image;
mod inbox;
mod line;
mod load;
mod node;
mod outcome;
mod outside;
mod paths;
mod postgres;
pub mod probes;
mod program;
pub mod report;
mod request_loop;
mod scrapes;
mod service;
mod shop;
mod tls;
mod transcript;
mod two_sites;
pub mod usage;
mod wire;

pub use address::{MAX_HOSTS, Segment, address};
pub use agents::{Agents, Progress, keep_to_managers_processors};
pub use capture::{Capture, Recording};
pub use checks::Dropped;
pub use churn::{Churn, EchoServer, Ending, echo, repeated_syns};
pub use cleanup::{Leftovers, Manifest, kill_all, processes_of};
pub use clock::Clock;
pub use cluster::{Access, Builder, Cluster, Sites};
pub use datagrams::{Datagrams, Delivery};
pub use delay::Delay;
pub use firewall::Firewalls;
pub use guardian::Guardian;
pub use host::{Host, in_network_of};
pub use http::{Response, Site, api as engine_api, get as http_get};
pub use image::{Page, WEB_IMAGE, program_directories, program_mounts, web_image};
pub use inbox::Inbox;
pub use line::Line;
pub use load::{Load, Requests};
pub use node::Node;
pub use outcome::{Outcome, metric_series, metric_sum, patiently, wait_for, watch};
pub use outside::{Outside, Visits};
pub use paths::Paths;
pub use postgres::Postgres;
pub use program::{busybox, earlier_program, provided, shoal, skip, start_logging};
pub use request_loop::{RequestLoop, RequestLoopResult};
pub use scrapes::scrape_all;
pub use service::{RunningTask, nslookup};
pub use shoal_common::repairs::Repaired;
pub use shoal_maps::DropReason as LbDrop;
pub use shoal_overlay::DropReason as OverlayDrop;
pub use shop::{BAD_RELEASE, Shop};
pub use transcript::Transcript;
pub use two_sites::{Entrance, TwoSites};
