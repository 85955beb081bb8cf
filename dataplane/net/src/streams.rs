//! Opens and accepts the TLS connections that carry overlay packets where UDP is blocked.
//!
//! Each connection has a task, which ends when the engine no longer needs the connection.

mod tls;

use crate::protocol::Reply;
use futures_util::future::select_ok;
use shoal_common::spawn;
use shoal_overlay::{Dial, Streams};
use shoal_processes::{Channel, descriptors};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::sleep};

/// The head start of each address over the next one (RFC 8305, 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to peers whenever the engine asks.
pub(crate) async fn dial_on_request(streams: Arc<Streams>) {
    loop {
        let Dial { member, addresses } = streams.next_dial().await;
        let streams = Arc::clone(&streams);
        spawn(async move {
            let opening = async { tls::connect(connect_to_any(&addresses).await?).await };
            let result = streams.carry(Some(member), opening).await;
            tracing::debug!(peer = %member, ?result, "a TLS connection to a peer has ended");
        });
    }
}

/// Receives a connection from the daemon, and serves it until it ends.
pub(crate) async fn adopt(streams: &Streams, mut daemon: Channel) {
    let opening = async move {
        daemon.send(&Reply::Done).await?;
        let stream = std::net::TcpStream::from(descriptors::receive_one(daemon.stream()).await?);
        stream.set_nonblocking(true)?;
        tls::accept(TcpStream::from_std(stream)?).await
    };
    let result = streams.carry(None, opening).await;
    tracing::debug!(?result, "a TLS connection from a peer has ended");
}

async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if addresses.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    let mut attempts = Vec::new();
    for (position, &address) in (0..).zip(addresses) {
        attempts.push(Box::pin(async move {
            sleep(ATTEMPT_DELAY * position).await;
            TcpStream::connect(address).await
        }));
    }
    let (stream, _slower) = select_ok(attempts).await?;
    Ok(stream)
}
