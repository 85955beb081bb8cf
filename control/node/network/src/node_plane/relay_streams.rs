//! Passes connections for the overlay's TLS relay from the control port to `shoal net`.
//!
//! Each has a short tokio task, which the client's timeouts end.
use super::{NET_SOCKET, NodePlane};
use shoal_common::spawn;
use shoal_net::NetClient;
use std::{net::TcpStream, sync::Arc};
use tokio::sync::Semaphore;

/// Connections that wait to be passed on. Anyone can open them, so further ones are closed.
const MAX_WAITING: usize = 64;

impl NodePlane {
    /// Returns a function that passes a connection on, without blocking.
    pub fn relay_stream_handler(&self) -> impl Fn(TcpStream) + Send + Sync + use<> {
        let places = Arc::new(Semaphore::new(MAX_WAITING));
        // One at a time, so that strangers cannot crowd the daemon out of the control socket.
        let socket = Arc::new(tokio::sync::Mutex::new(self.config.exec_root.join(NET_SOCKET)));
        move |stream| {
            let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                return tracing::debug!("closed a connection for the relay: too many are waiting");
            };
            let socket = Arc::clone(&socket);
            spawn(async move {
                let socket = socket.lock().await;
                let passed = async {
                    NetClient::connect(&socket).await?.adopt_relay_stream(stream.into()).await
                };
                if let Err(error) = passed.await {
                    tracing::debug!(%error, "cannot pass a connection to the relay");
                }
                drop(place);
            });
        }
    }
}
