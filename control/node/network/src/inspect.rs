//! Inspection of this node's load balancer and overlay: live flows, service status, traces, peers.
mod connections;
mod ejected;
mod flows;
mod names;
mod observation;
mod outside;
mod overlay;
mod service_status;
mod trace;

pub use connections::OpenConnections;
pub(crate) use connections::{Sockets, is_accepted, open_connections};
pub(crate) use ejected::ejected_ports;
pub use ejected::{Ejected, EjectedPort, Standing};
pub use flows::Flows;
pub(crate) use names::Names;
pub(crate) use observation::observation;
pub(crate) use outside::OutsideNames;
pub use overlay::overlay;
pub(crate) use overlay::suspect_paths;
pub use service_status::BackendCounts;
pub(crate) use service_status::{StatusInput, backend_counts, balancer};
pub(crate) use trace::{TraceInput, trace_by_name};
