//! One message to one name server. Nothing is cached, since the answers are expected to change.
use hickory_proto::{
    op::{Message, MessageType, Query},
    rr::{Name, RData, RecordType},
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

pub(super) const PORT: u16 = 53;
const UDP_TIMEOUT: Duration = Duration::from_secs(2);
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes of an answer by UDP, without EDNS (RFC 1035, 4.2.1).
const MAX_DATAGRAM: usize = 512;

pub(super) fn name(text: &str) -> Result<Name, String> {
    let mut name = Name::from_ascii(text).map_err(|_| format!("{text} is not a valid DNS name"))?;
    name.set_fqdn(true);
    Ok(name)
}

/// The address of a server that is given by address or name, with or without a port.
pub(super) async fn address(server: &str) -> Result<SocketAddr, String> {
    let server = server.trim();
    if let Ok(address) = server.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok((address, PORT).into());
    }
    let whole = if server.contains(':') { server.to_owned() } else { format!("{server}:{PORT}") };
    let found = tokio::net::lookup_host(whole).await;
    let mut found = found.map_err(|error| format!("cannot find DNS server {server}: {error}"))?;
    found.next().ok_or_else(|| format!("DNS server {server} has no address"))
}

/// Asks by UDP, and by TCP if that brings no whole answer.
pub(super) async fn ask(server: SocketAddr, name: &Name, kind: RecordType) -> io::Result<Message> {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(name.clone(), kind));
    let bytes = question.to_vec().map_err(io::Error::other)?;
    let read = |bytes: &[u8]| {
        Message::from_vec(bytes).ok().filter(|answer| {
            answer.metadata.id == question.metadata.id
                && answer.metadata.message_type == MessageType::Response
                && !answer.metadata.truncation
        })
    };
    if let Ok(Ok(answer)) = timeout(UDP_TIMEOUT, by_udp(server, &bytes)).await
        && let Some(answer) = read(&answer)
    {
        return Ok(answer);
    }
    let answer = timeout(UDP_TIMEOUT, by_tcp(server, &bytes)).await??;
    read(&answer).ok_or_else(|| io::Error::other("the response is malformed"))
}

async fn by_udp(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(message).await?;
    let mut answer = vec![0; MAX_DATAGRAM];
    let length = socket.recv(&mut answer).await?;
    answer.truncate(length);
    Ok(answer)
}

pub(super) async fn by_tcp(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
        let mut answer = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut answer).await?;
        Ok(answer)
    };
    timeout(TCP_TIMEOUT, exchange).await?
}

/// The zone of `name`, if the answer to a question for its SOA record shows it.
pub(super) fn zone_in(answer: &Message, name: &Name) -> Option<Name> {
    // The SOA record that comes with an alias is that of its target.
    if answer.answers.iter().any(|record| matches!(record.data, RData::CNAME(_))) {
        return None;
    }
    let mut records = answer.answers.iter().chain(&answer.authorities);
    let soa = records.find(|r| matches!(r.data, RData::SOA(_)) && r.name.zone_of(name));
    soa.map(|record| record.name.clone())
}

/// The name and those above it, without the root.
pub(super) fn upwards(name: &Name) -> impl Iterator<Item = Name> + use<> {
    let all = std::iter::successors(Some(name.clone()), |name| Some(name.base_name()));
    all.take(name.iter().count())
}
