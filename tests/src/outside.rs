//! The world outside for services with a list of destinations: a resolver and web sites on the first host
//! outside the cluster, which record who comes.
//!
//! | name | addresses |
//! |---|---|
//! | a first label that ends in a number, as `api7.example` | those of that site, behind an alias |
//! | `host.` and any domain | that of the first node |
//! | any other | [`Outside::FORBIDDEN`] |

use crate::{Cluster, Segment, address};
use hickory_proto::{
    op::{Message, OpCode, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata::CNAME},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

/// Last byte of the first site's address.
const FIRST_SITE: u8 = 128;
/// How long a server waits before it looks whether it is still needed.
const PAUSE: Duration = Duration::from_millis(5);

/// It serves until it is dropped.
pub struct Outside(Arc<Mutex<Visits>>);

/// What has arrived.
#[derive(Default, Debug)]
pub struct Visits {
    /// Names that the resolver was asked for, without the final dot.
    pub names: BTreeSet<String>,
    /// The addresses that asked it.
    pub askers: BTreeSet<IpAddr>,
    /// Sender and destination of connections to the ports 80 and 81, and of datagrams to port 80 of
    /// [`Outside::FORBIDDEN`].
    pub arrivals: BTreeSet<(IpAddr, SocketAddr)>,
}

impl Outside {
    /// Sites from this number on have an address at which nothing answers.
    pub const SITES: u16 = 60;
    /// An address that no list has.
    pub const FORBIDDEN: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 191);
    /// The page of all sites.
    pub const PAGE: &str = "outside";

    /// Starts the servers. Nodes use the resolver after [`crate::Node::set_resolver`].
    pub fn start(cluster: &Cluster) -> anyhow::Result<Outside> {
        let host = cluster.client(0);
        let (sites, v6) = (format!("{}/26", Outside::site(0)), Outside::first_site_v6());
        host.script(&format!(
            "ip route add local {sites} dev lo; ip address add {v6}/64 dev eth0 nodad"
        ))?;
        let (via, link) = (Outside::resolver(), host.name());
        let routes = format!("ip route add {sites} via {via}; ip route add {v6} dev {link}");
        cluster.wire().script(&routes)?;
        let outside = Outside(Arc::default());
        let resolver = host.in_network(|| UdpSocket::bind((Outside::resolver(), 53)))??;
        let trap = host.in_network(|| UdpSocket::bind((Outside::FORBIDDEN, 80)))??;
        for socket in [&resolver, &trap] {
            socket.set_read_timeout(Some(100 * PAUSE))?;
        }
        outside.serve(move |visits| answer(&resolver, visits));
        outside.serve(move |visits| {
            let (_, from) = trap.recv_from(&mut [0; 64])?;
            visits.lock().arrivals.insert((from.ip(), trap.local_addr()?));
            Ok(())
        });
        for port in [80, 81] {
            let listener =
                host.in_network(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)))??;
            listener.set_nonblocking(true)?;
            outside.serve(move |visits| page(&listener, visits));
        }
        Ok(outside)
    }

    /// The address of the resolver.
    pub fn resolver() -> IpAddr {
        address(Segment::Clients, 0).0
    }

    /// The IPv4 address of a site. Only site 0 has IPv6, too.
    pub fn site(number: u16) -> Ipv4Addr {
        let [high, low] = number.to_be_bytes();
        match number < Outside::SITES {
            true => Segment::Clients.v4(FIRST_SITE + low),
            // Reserved for benchmarks (RFC 2544).
            false => Ipv4Addr::new(198, 18, high, low),
        }
    }

    /// The IPv6 address of site 0.
    pub fn first_site_v6() -> Ipv6Addr {
        Segment::Clients.v6(FIRST_SITE)
    }

    /// What has arrived since the last call.
    pub fn take_visits(&self) -> Visits {
        std::mem::take(&mut self.0.lock())
    }

    fn serve(&self, once: impl Fn(&Mutex<Visits>) -> anyhow::Result<()> + Send + 'static) {
        let visits = Arc::downgrade(&self.0);
        thread::spawn(move || {
            while let Some(visits) = visits.upgrade() {
                if once(&visits).is_err() {
                    drop(visits);
                    thread::sleep(PAUSE);
                }
            }
        });
    }
}

fn page(listener: &TcpListener, visits: &Mutex<Visits>) -> anyhow::Result<()> {
    let (mut stream, from) = listener.accept()?;
    let to = stream.local_addr()?;
    let arrival = (from.ip().to_canonical(), SocketAddr::new(to.ip().to_canonical(), to.port()));
    visits.lock().arrivals.insert(arrival);
    // A client whose host has just died must not hold up the others.
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    thread::spawn(move || {
        let _ = stream.read(&mut [0; 2_048]);
        let _ = stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{}", Outside::PAGE).as_bytes());
    });
    Ok(())
}

/// Answers one query. The records have a time to live of 0, so that every query arrives here.
fn answer(socket: &UdpSocket, visits: &Mutex<Visits>) -> anyhow::Result<()> {
    let mut bytes = [0; 1_232];
    let (length, client) = socket.recv_from(&mut bytes)?;
    let query = Message::from_vec(&bytes[..length])?;
    visits.lock().askers.insert(client.ip());
    let mut response = Message::response(query.metadata.id, OpCode::Query);
    response.metadata.recursion_available = true;
    for question in &query.queries {
        let (mut owner, name) = (question.name.clone(), question.name.to_ascii());
        visits.lock().names.insert(name.trim_end_matches('.').to_owned());
        let first = name.split('.').next().unwrap_or_default();
        let addresses = match first.trim_start_matches(char::is_alphabetic).parse::<u16>() {
            Ok(site) => {
                let edge = Name::from_ascii(format!("edge{site}.cdn.example."))?;
                response.add_answer(Record::from_rdata(
                    owner,
                    0,
                    RData::CNAME(CNAME(edge.clone())),
                ));
                owner = edge;
                let v6 = (site == 0).then(|| Outside::first_site_v6().into());
                Vec::from_iter([Outside::site(site).into()].into_iter().chain(v6))
            }
            Err(_) if first == "host" => vec![address(Segment::Nodes, 0).0],
            Err(_) if first.starts_with('_') => {
                response.metadata.response_code = ResponseCode::NXDomain;
                Vec::new()
            }
            Err(_) => vec![Outside::FORBIDDEN.into()],
        };
        let kind =
            |address: &IpAddr| if address.is_ipv4() { RecordType::A } else { RecordType::AAAA };
        for address in addresses.into_iter().filter(|address| kind(address) == question.query_type)
        {
            response.add_answer(Record::from_rdata(owner.clone(), 0, address.into()));
        }
    }
    response.add_queries(query.queries);
    socket.send_to(&response.to_vec()?, client)?;
    Ok(())
}
