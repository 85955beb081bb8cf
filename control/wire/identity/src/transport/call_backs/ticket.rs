//! The tickets by which the leader recognises the two connections of a call-back.

use crate::CONNECT_TIMEOUT;
use rustix::net::sockopt;
use std::{io, net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes},
    net::TcpStream,
    time::timeout,
};

/// Precedes a ticket on a connection. No TLS record starts with its first byte.
pub(crate) const MAGIC: &[u8] = b"shoal-call-back/1\n";

const TICKET_BYTES: usize = 16;

/// Buffer for each direction of two spliced connections.
const BUFFER_BYTES: usize = 32 << 10;

/// Idle time before each TCP keepalive probe. A router may forget a connection without telling
/// either end. A live connection is never probed, because the node's server pings sooner.
const KEEPALIVE: Duration = Duration::from_secs(20);

/// A connection is closed when its peer has acknowledged nothing for this time.
const UNACKNOWLEDGED_MS: u32 = 60_000;

/// A random value that admits one connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ticket([u8; TICKET_BYTES]);

impl Ticket {
    pub(super) fn random() -> Ticket {
        Ticket(rand::random())
    }

    /// Reads a ticket from a message. `None` if it has the wrong length.
    pub fn from_message(message: &shoal_rpc::CallBackTicket) -> Option<Ticket> {
        message.ticket.as_slice().try_into().ok().map(Ticket)
    }

    /// The message for the ticket's holder.
    pub fn to_message(self) -> shoal_rpc::CallBackTicket {
        shoal_rpc::CallBackTicket { ticket: self.0.to_vec() }
    }

    /// Consumes [`MAGIC`], which the caller has already seen, and the ticket after it.
    pub(super) async fn read(tcp: &mut TcpStream) -> io::Result<Ticket> {
        let mut ticket = [0; TICKET_BYTES];
        tcp.read_exact(&mut [0; MAGIC.len()]).await?;
        tcp.read_exact(&mut ticket).await?;
        Ok(Ticket(ticket))
    }
}

/// Where a node meets the other node of a call-back.
#[derive(Clone, Copy)]
pub struct Rendezvous {
    /// The control port of the manager that issued the ticket.
    pub manager: SocketAddr,
    /// This node's ticket.
    pub ticket: Ticket,
}

impl Rendezvous {
    /// Opens a connection that leads to the other node as soon as that has arrived.
    pub(super) async fn connect(self) -> io::Result<TcpStream> {
        let mut tcp = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.manager)).await??;
        tcp.write_all(&[MAGIC, &self.ticket.0].concat()).await?;
        Ok(tcp)
    }

    /// Connects the caller to this node's own `server`, which authenticates it like any other
    /// client. Returns when the connection has ended.
    #[shoal_common::boxed]
    pub async fn call_back(self, server: SocketAddr) -> io::Result<()> {
        // In this order, the caller notices at once if the server is not listening.
        let caller = self.connect().await?;
        let server = timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await??;
        splice(caller, server).await
    }
}

/// Copies bytes in both directions, until both have ended or one connection fails.
pub(super) async fn splice(mut one: TcpStream, mut other: TcpStream) -> io::Result<()> {
    for tcp in [&one, &other] {
        tcp.set_nodelay(true)?;
        shoal_common::congestion::suit_path(tcp);
        sockopt::set_socket_keepalive(tcp, true)?;
        sockopt::set_tcp_keepidle(tcp, KEEPALIVE)?;
        sockopt::set_tcp_keepintvl(tcp, KEEPALIVE)?;
        sockopt::set_tcp_user_timeout(tcp, UNACKNOWLEDGED_MS)?;
    }
    copy_bidirectional_with_sizes(&mut one, &mut other, BUFFER_BYTES, BUFFER_BYTES).await?;
    Ok(())
}
