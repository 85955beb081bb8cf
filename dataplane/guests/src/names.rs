//! Passes a guest's DNS queries to the name server of its namespace, which has a loopback address.
use crate::Place;
use anyhow::Result;
use shoal_links::NetNs;
use std::{
    net::{self, IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    task::JoinSet,
    time::timeout,
};

/// Most queries and connections at a time. Further ones wait in the kernel.
const MAX_PENDING: usize = 32;
/// Time for each of them.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longest message over UDP, bytes.
const MAX_MESSAGE: usize = 4_096;

pub(crate) struct NameRelay {
    netns: NetNs,
    guest: IpAddr,
    server: SocketAddr,
    udp: UdpSocket,
    tcp: TcpListener,
}

impl NameRelay {
    pub(crate) fn open(netns: NetNs, place: &Place) -> Result<Arc<NameRelay>> {
        let at = SocketAddr::from((place.gateway, place.name_server.port()));
        let (udp, tcp) = (udp_in(&netns, at)?, netns.run_in(TcpSocket::new_v4)??);
        tcp.set_reuseaddr(true)?;
        tcp.bind(at)?;
        let (guest, tcp) = (place.address.ip().into(), tcp.listen(MAX_PENDING as u32)?);
        Ok(Arc::new(NameRelay { netns, guest, server: place.name_server, udp, tcp }))
    }

    /// Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut pending, mut query) = (JoinSet::new(), [0; MAX_MESSAGE]);
        loop {
            let has_room = pending.len() < MAX_PENDING;
            tokio::select! {
                Some(_) = pending.join_next() => {}
                received = self.udp.recv_from(&mut query), if has_room => {
                    if let Some((length, from)) = received.ok().filter(|it| it.1.ip() == self.guest) {
                        let answered = Arc::clone(&self).answer(query[..length].to_vec(), from);
                        pending.spawn(timeout(TIMEOUT, answered));
                    }
                }
                Ok((client, from)) = self.tcp.accept(), if has_room => {
                    if from.ip() == self.guest {
                        pending.spawn(timeout(TIMEOUT, Arc::clone(&self).connect(client)));
                    }
                }
            }
        }
    }

    async fn answer(self: Arc<Self>, mut message: Vec<u8>, to: SocketAddr) -> Result<()> {
        let socket = udp_in(&self.netns, (Ipv4Addr::LOCALHOST, 0).into())?;
        socket.send_to(&message, self.server).await?;
        message.resize(MAX_MESSAGE, 0);
        let (length, _) = socket.recv_from(&mut message).await?;
        Ok(self.udp.send_to(&message[..length], to).await.map(drop)?)
    }

    async fn connect(self: Arc<Self>, mut client: TcpStream) -> Result<()> {
        let mut server = self.netns.run_in(TcpSocket::new_v4)??.connect(self.server).await?;
        Ok(copy_bidirectional(&mut client, &mut server).await.map(drop)?)
    }
}

fn udp_in(netns: &NetNs, at: SocketAddr) -> Result<UdpSocket> {
    let socket = netns.run_in(|| net::UdpSocket::bind(at))??;
    socket.set_nonblocking(true)?;
    Ok(UdpSocket::from_std(socket)?)
}
