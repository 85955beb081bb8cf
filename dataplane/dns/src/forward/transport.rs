//! Sends one query to one resolver.
use super::{SocketFactory, TIMEOUT};
use crate::{query::Query, relayed};
use hickory_server::net::xfer::Protocol;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, UdpSocket},
    time::timeout,
};

/// How often a query over UDP is repeated until its timeout. Packets may be lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longest response that is read over UDP, bytes. Some resolvers exceed the client's limit.
const MAX_UDP_RESPONSE: usize = 8_192;
/// A query for `. NS` without its id (RFC 1035, section 4.1). It asks for no recursion, so a
/// resolver can answer or reject it immediately.
const PROBE: &[u8] = b"\0\0\0\x01\0\0\0\0\0\0\0\0\x02\0\x01";

/// Both operations fail after [`TIMEOUT`].
pub(super) trait Transport: Clone + Send + Sync + 'static {
    type Query: Clone + std::fmt::Debug + Send + Sync;

    fn exchange(
        &self,
        resolver: SocketAddr,
        query: &Self::Query,
    ) -> impl Future<Output = io::Result<Vec<u8>>> + Send;

    /// Succeeds if the resolver responds at all.
    fn probe(&self, resolver: SocketAddr) -> impl Future<Output = io::Result<()>> + Send;
}

#[derive(Clone, Debug)]
pub(super) struct Network {
    /// `None`: the host's namespace.
    pub(super) sockets: Option<Arc<dyn SocketFactory>>,
}

impl Transport for Network {
    type Query = Query;

    async fn exchange(&self, resolver: SocketAddr, query: &Query) -> io::Result<Vec<u8>> {
        // Another id than the client's, since clients can guess those of each other.
        let id: u16 = rand::random();
        let mut message = query.message().to_vec();
        message[..2].copy_from_slice(&id.to_be_bytes());
        let is_response = |response: &[u8]| relayed::answers(response, query, id);
        let exchange = async {
            match query.protocol {
                Protocol::Udp => self.over_udp(resolver, &message, is_response).await,
                _ => self.over_tcp(resolver, &message, is_response).await,
            }
        };
        let mut response = timeout(TIMEOUT, exchange).await??;
        relayed::adopt(&mut response, query);
        Ok(response)
    }

    async fn probe(&self, resolver: SocketAddr) -> io::Result<()> {
        let id: [u8; 2] = rand::random();
        let message = [&id, PROBE].concat();
        let exchange = self.over_udp(resolver, &message, |response| response.starts_with(&id));
        timeout(TIMEOUT, exchange).await?.map(drop)
    }
}

impl Network {
    async fn over_udp(
        &self,
        resolver: SocketAddr,
        message: &[u8],
        is_response: impl Fn(&[u8]) -> bool,
    ) -> io::Result<Vec<u8>> {
        let any: IpAddr = match resolver {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // A port of its own for each query makes it hard to forge the response (RFC 5452).
        let socket = match &self.sockets {
            Some(sockets) => {
                let socket = sockets.udp(SocketAddr::new(any, 0))?;
                socket.set_nonblocking(true)?;
                UdpSocket::from_std(socket)?
            }
            None => UdpSocket::bind((any, 0)).await?,
        };
        socket.connect(resolver).await?;
        let mut response = vec![0; MAX_UDP_RESPONSE];
        loop {
            socket.send(message).await?;
            let answered = async {
                loop {
                    let length = socket.recv(&mut response).await?;
                    if is_response(&response[..length]) {
                        return io::Result::Ok(length);
                    }
                }
            };
            if let Ok(length) = timeout(REPEAT_INTERVAL, answered).await {
                response.truncate(length?);
                return Ok(response);
            }
        }
    }

    async fn over_tcp(
        &self,
        resolver: SocketAddr,
        message: &[u8],
        is_response: impl Fn(&[u8]) -> bool,
    ) -> io::Result<Vec<u8>> {
        let socket = match &self.sockets {
            Some(sockets) => sockets.tcp(resolver.is_ipv6())?,
            None if resolver.is_ipv6() => TcpSocket::new_v6()?,
            None => TcpSocket::new_v4()?,
        };
        let mut stream = socket.connect(resolver).await?;
        // Each message follows its length, in the same packet (RFC 7766, section 8).
        let length = u16::try_from(message.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        match is_response(&response) {
            true => Ok(response),
            false => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
