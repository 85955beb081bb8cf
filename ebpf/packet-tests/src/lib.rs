//! Harness for the tests of the kernel-side programs.
//!
//! There are three kinds of tests, each on real kernel objects:
//! - [`Bench`]: the tables and one packet program with `BPF_PROG_TEST_RUN`: packet in, packet and verdict out;
//! - [`Node`]: the programs attached in a network namespace with two containers, an uplink and a tunnel device, to see
//!   where packets come out. It is the only one for `from_overlay`, because the kernel's test run always gives a program
//!   an Ethernet header;
//! - [`Cgroup`]: real sockets in a control group with the socket programs attached.
//!
//! All objects are in namespaces of threads, so that they end with the test.

mod bench;
mod cgroup;
mod events;
mod family;
mod frame;
mod lease;
mod mirror;
mod namespace;
mod node;
mod object;
mod options;
mod system;
mod tables;

pub use bench::{Bench, PASS, REDIRECT, SHOT, SharedBench, Verdict, test_run};
pub use cgroup::Cgroup;
pub use events::ReportedEvent;
pub use family::Family;
pub use frame::{ACK, FIN, Frame, Kind, RST, SYN};
pub use lease::Lease;
pub use mirror::Mirror;
pub use namespace::{Namespace, add_address, allow_route_lookups, ip, isolated};
pub use node::{Node, Port, Wire};
pub use object::{
    lane_object, load, load_lane, load_names, load_workers, load_xdp, object, xdp_object,
};
pub use options::subsets;
pub use system::{monotonic, shut_down, wait_for_address};
pub use tables::{Tables, host_mac, local_mac};
