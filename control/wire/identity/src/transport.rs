//! gRPC over TLS between nodes.

mod acceptor;
mod authorized;
mod call_backs;
mod client;
mod dialer;
mod listener;
mod preamble;
mod server;
mod tunnel;

pub use acceptor::MAX_CONNECTIONS;
pub use call_backs::{Booking, CallBackBroker, Rendezvous, Switchboard, Ticket, TooManyCallBacks};
pub use client::{
    CLIENT_KEEPALIVE_TIMEOUT, ConnectTimeouts, REACH_TIMEOUT, connect, connect_for_bulk,
    connect_for_streams, connect_measured, connect_quietly, connect_to_node, connect_within,
    fetch_clock_offset, fetch_root,
};
pub use dialer::{Destination, Dialer};
pub use listener::{ControlListener, RelayHandler};
pub use preamble::RELAY_ALPN;
pub use server::{RaftListener, serve};
pub use tunnel::{Traffic, Tunnel, TunnelInbox};

use rustls::{AlertDescription, CertificateError, OtherError};
use std::{error::Error, io, time::Duration};

/// Timeout for connecting, until the other side's first TLS message.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Streams that may be open at a time in one connection.
pub const MAX_STREAMS: u32 = 1_024;

/// Flow-control window of one stream in bytes: HTTP/2's default.
const STREAM_WINDOW: u32 = 65_535;

/// Flow-control window of a connection. If every stream is full, there is room for one more.
const CONNECTION_WINDOW: u32 = (MAX_STREAMS + 1) * STREAM_WINDOW;

/// Explains a manager's TLS alert that it does not know the root of this node's certificate.
const NOT_KNOWN: &str = "the manager does not accept this node's certificate, since the swarm's \
    root has not signed it: its root CA was rotated while this node was offline; leave with \
    `swarm leave --force` and join again";

/// Explains a peer's TLS alert that this node's certificate has expired.
const EXPIRED: &str = "this node's certificate has expired by the manager's clock: either \
    the node was offline for longer than it is valid, and renews it as soon as a manager responds, \
    or one of the two clocks is wrong";

/// An error with all its causes, each once. A refused certificate is explained for the user.
pub fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = words(error);
    let mut cause = error.source();
    while let Some(error) = cause {
        let words = words(error);
        if !text.contains(&words) {
            text = format!("{text}: {words}");
        }
        cause = error.source();
    }
    text
}

/// The text of an error. If a verifier of this crate refused a certificate, its own reason: rustls
/// shows that only in `Debug` form.
fn words(error: &(dyn Error + 'static)) -> String {
    let io = error.downcast_ref::<io::Error>();
    match io.and_then(io::Error::get_ref).and_then(|e| e.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(refusal)))) => {
            format!("invalid peer certificate: {refusal}")
        }
        Some(rustls::Error::AlertReceived(AlertDescription::UnknownCA)) => NOT_KNOWN.to_owned(),
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => {
            EXPIRED.to_owned()
        }
        // HTTP/2's errors contain only the text.
        _ => match error.to_string() {
            text if text.contains("received fatal alert: UnknownCA") => NOT_KNOWN.to_owned(),
            text if text.contains("received fatal alert: CertificateExpired") => EXPIRED.to_owned(),
            text => text,
        },
    }
}
