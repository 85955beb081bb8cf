//! Tells the protocols on the control port apart by a connection's first bytes, without consuming
//! them.

use super::call_backs::MAGIC;
use rustix::net::{RecvFlags, recv};
use rustls::server::Acceptor;
use std::io::{self, ErrorKind};
use tokio::{io::Interest, net::TcpStream};

/// ALPN protocol of the overlay's relay over TLS.
pub const RELAY_ALPN: &[u8] = b"shoal-relay/1";

/// A longer ClientHello is left to the gRPC server.
const MAX_PEEK_BYTES: usize = 4_096;

/// Content type and header length of a TLS handshake record (RFC 8446, 5.1).
const HANDSHAKE: u8 = 22;
const RECORD_HEADER_BYTES: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    /// Also anything unknown, which then fails in the TLS handshake.
    Grpc,
    CallBack,
    Relay,
}

/// Waits until the protocol is clear. The caller has to limit the time.
pub(super) async fn peek(tcp: &TcpStream) -> io::Result<Protocol> {
    loop {
        let ready = tcp.ready(Interest::READABLE).await?;
        let peeked = tcp.try_io(Interest::READABLE, || {
            let mut buffer = [0; MAX_PEEK_BYTES];
            let (length, _) = recv(tcp, &mut buffer[..], RecvFlags::PEEK)?;
            // This error makes tokio wait for new bytes, although the old ones are still unread.
            classify(&buffer[..length]).ok_or_else(|| ErrorKind::WouldBlock.into())
        });
        match peeked {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result,
        }
        if ready.is_read_closed() {
            return Ok(Protocol::Grpc);
        }
    }
}

/// `None` if more bytes are needed.
fn classify(bytes: &[u8]) -> Option<Protocol> {
    if bytes.starts_with(MAGIC) {
        return Some(Protocol::CallBack);
    }
    if MAGIC.starts_with(bytes) {
        return None;
    }
    let [kind, _, _, high, low] = *bytes.first_chunk::<RECORD_HEADER_BYTES>()?;
    let length = RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if kind == HANDSHAKE && length <= MAX_PEEK_BYTES && offers_relay(bytes.get(..length)?) {
        return Some(Protocol::Relay);
    }
    Some(Protocol::Grpc)
}

fn offers_relay(mut record: &[u8]) -> bool {
    // The search spares all other clients a second parse.
    if !record.windows(RELAY_ALPN.len()).any(|window| window == RELAY_ALPN) {
        return false;
    }
    let mut acceptor = Acceptor::default();
    while let Ok(1..) = acceptor.read_tls(&mut record) {}
    let Ok(Some(accepted)) = acceptor.accept() else { return false };
    accepted.client_hello().alpn().is_some_and(|mut all| all.any(|one| one == RELAY_ALPN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::unverified_client_config;
    use rustls::ClientConnection;
    use std::{pin::pin, sync::Arc, time::Duration};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
        time::timeout,
    };

    fn hello(protocol: &[u8]) -> Vec<u8> {
        let mut config = unverified_client_config().unwrap();
        Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];
        let mut client = ClientConnection::new(config, "node".try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    async fn connection() -> [TcpStream; 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        [client, listener.accept().await.unwrap().0]
    }

    #[test]
    fn a_protocol_is_decided_only_when_its_preamble_is_complete() {
        for (bytes, protocol) in [
            (hello(RELAY_ALPN), Protocol::Relay),
            (hello(b"h2"), Protocol::Grpc),
            (hello(b"shoal-relay/10"), Protocol::Grpc),
            (MAGIC.to_vec(), Protocol::CallBack),
            (b"GET /".to_vec(), Protocol::Grpc),
            (vec![HANDSHAKE, 3, 1, 0xff, 0xff], Protocol::Grpc),
        ] {
            assert_eq!(classify(&bytes), Some(protocol));
            assert!((0..bytes.len()).all(|length| classify(&bytes[..length]).is_none()));
        }
    }

    #[tokio::test]
    async fn a_hello_in_two_parts_is_recognised_and_stays_unread() {
        let [mut client, mut server] = connection().await;
        let sent = hello(RELAY_ALPN);
        client.write_all(&sent[..20]).await.unwrap();
        {
            let mut peeking = pin!(peek(&server));
            assert!(timeout(Duration::from_millis(20), &mut peeking).await.is_err());
            client.write_all(&sent[20..]).await.unwrap();
            assert_eq!(peeking.await.unwrap(), Protocol::Relay);
        }
        let mut received = vec![0; sent.len()];
        server.read_exact(&mut received).await.unwrap();
        assert_eq!(received, sent);
    }

    #[tokio::test]
    async fn a_client_that_leaves_in_its_hello_is_not_waited_for() {
        let [mut client, server] = connection().await;
        client.write_all(&hello(RELAY_ALPN)[..20]).await.unwrap();
        drop(client);
        assert_eq!(peek(&server).await.unwrap(), Protocol::Grpc);
    }
}
