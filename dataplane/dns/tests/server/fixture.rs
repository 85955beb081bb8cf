//! Servers, resolvers and queries of the tests.
use hickory_proto::{
    op::{Edns, Message, OpCode, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata::A},
};
use parking_lot::Mutex;
use shoal_dns::{
    Forwarder, NameServer, NameServerHandle, NameServerState, NameTable, NamedPort, ServiceNames,
};
use shoal_test_support::PATIENCE;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinSet,
    time::timeout,
};

/// Id of the network of all tests. Its name is `app`.
pub(crate) const NETWORK: &str = "n";

/// A table with one network, and one service with its VIP, tasks and ports.
pub(crate) fn names(name: &str, vip: [u8; 4], tasks: u8, ports: &[NamedPort]) -> NameTable {
    let task = |slot: u8| (format!("{name}.{slot}.t{slot}"), vec![[10, 0, 9, slot].into()]);
    let (vips, tasks) = (vec![vip.into()], (1..=tasks).map(task).collect());
    let service = ServiceNames { name, aliases: &[], vips, tasks, ports: ports.to_vec() };
    let mut table = NameTable::default();
    table.add_network(NETWORK, "app", vec!["10.0.9.0/24".parse().unwrap()], [service]);
    table
}

/// Services with their aliases on a network with this name. Their VIPs are 10.0.9.1 and the next ones.
pub(crate) fn services(network: &str, all: &[(&str, &[&str])]) -> NameTable {
    let owned = |aliases: &[&str]| Vec::from_iter(aliases.iter().map(|alias| (*alias).to_owned()));
    let aliases = Vec::from_iter(all.iter().map(|(_, aliases)| owned(aliases)));
    let services = all.iter().zip(&aliases).zip(1..).map(|(((name, _), aliases), host)| {
        ServiceNames { name, aliases, vips: vec![[10, 0, 9, host].into()], ..Default::default() }
    });
    let mut table = NameTable::default();
    table.add_network(NETWORK, network, Vec::new(), services);
    table
}

pub(crate) fn tcp_port(name: &str, port: u16) -> NamedPort {
    NamedPort { name: name.into(), protocol: 6, port }
}

/// The names of a service `web` with the VIP 10.0.9.200, and its tasks.
pub(crate) fn web(tasks: u8) -> NameTable {
    names("web", [10, 0, 9, 200], tasks, &[])
}

/// A UDP and a TCP socket with the same free port.
pub(crate) fn sockets() -> (std::net::UdpSocket, std::net::TcpListener) {
    // Another test may take the port in between.
    (0..50)
        .find_map(|_| {
            let udp = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let tcp = std::net::TcpListener::bind(udp.local_addr().unwrap()).ok()?;
            Some((udp, tcp))
        })
        .expect("a port free for UDP and TCP")
}

/// A running name server.
pub(crate) struct Served {
    pub(crate) address: SocketAddr,
    pub(crate) state: Arc<NameServerState>,
    /// Of a server that ends with this value.
    _handle: Option<NameServerHandle>,
}

impl Served {
    /// Starts a name server. `complete` changes its settings.
    pub(crate) fn start(
        state: Arc<NameServerState>,
        complete: impl FnOnce(NameServer) -> NameServer,
    ) -> Served {
        let (udp, tcp) = sockets();
        let address = udp.local_addr().unwrap();
        let server = complete(NameServer::new(Arc::clone(&state), vec![NETWORK.into()]));
        Served { address, state, _handle: Some(server.serve(udp, tcp).unwrap()) }
    }

    /// A server that was started by other means.
    pub(crate) fn at(address: SocketAddr, state: Arc<NameServerState>) -> Served {
        Served { address, state, _handle: None }
    }

    /// Serves `table`. Queries for other names go to `resolvers`.
    pub(crate) fn new(table: NameTable, resolvers: &[&Resolver]) -> Served {
        let resolvers: Vec<SocketAddr> = resolvers.iter().map(|one| one.address).collect();
        let state = Arc::new(NameServerState::new(Forwarder::new(&resolvers)));
        state.set(table);
        Served::start(state, |server| server)
    }

    /// Sends a query over UDP. Returns the response and its length.
    pub(crate) async fn udp(&self, query: &Message) -> (Message, usize) {
        let bytes = self.udp_bytes(&query.to_vec().unwrap()).await;
        (Message::from_vec(&bytes).unwrap(), bytes.len())
    }

    pub(crate) async fn udp_bytes(&self, message: &[u8]) -> Vec<u8> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        socket.send_to(message, self.address).await.unwrap();
        let mut response = vec![0; 65_535];
        let received = timeout(PATIENCE, socket.recv(&mut response)).await;
        response.truncate(received.expect("a response in time").unwrap());
        response
    }

    pub(crate) async fn tcp(&self, query: &Message) -> Message {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        write(&mut stream, &query.to_vec().unwrap()).await.unwrap();
        let response = timeout(PATIENCE, read(&mut stream)).await.expect("a response in time");
        Message::from_vec(&response.unwrap()).unwrap()
    }

    /// The response to a query without EDNS over UDP.
    pub(crate) async fn ask(&self, name: &str, kind: RecordType) -> Message {
        self.udp(&query(name, kind)).await.0
    }
}

pub(crate) async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(crate) async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_u16(message.len().try_into().unwrap()).await?;
    stream.write_all(message).await
}

/// A query without EDNS. `name` has its final dot.
pub(crate) fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

/// The same query of a client that reads responses of this length.
pub(crate) fn with_edns(mut query: Message, size: u16) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(size);
    query.set_edns(edns);
    query
}

/// The response of a resolver.
pub(crate) fn response(query: &Message, code: ResponseCode, answers: Vec<RData>) -> Message {
    let mut response = Message::response(query.metadata.id, OpCode::Query);
    response.metadata.response_code = code;
    response.metadata.recursion_available = true;
    response.add_queries(query.queries.clone());
    let name = &query.queries[0].name;
    response
        .add_answers(answers.into_iter().map(|data| Record::from_rdata(name.clone(), 300, data)));
    if let Some(edns) = &query.edns {
        response.set_edns(edns.clone());
    }
    response
}

pub(crate) fn address(v4: [u8; 4]) -> RData {
    RData::A(A(v4.into()))
}

/// The addresses in a response.
pub(crate) fn addresses(response: &Message) -> Vec<IpAddr> {
    response.answers.iter().filter_map(|record| record.data.ip_addr()).collect()
}

/// A resolver, which records the names and types that it is asked for. It ends with this value.
pub(crate) struct Resolver {
    pub(crate) address: SocketAddr,
    asked: Arc<Mutex<Vec<(String, RecordType)>>>,
    _tasks: JoinSet<()>,
}

impl Resolver {
    /// Answers with a function. `None`: not at all.
    pub(crate) fn start(
        answer: impl Fn(&Message) -> Option<Message> + Send + Sync + 'static,
    ) -> Resolver {
        let (udp, tcp) = sockets();
        udp.set_nonblocking(true).unwrap();
        tcp.set_nonblocking(true).unwrap();
        let address = udp.local_addr().unwrap();
        let (udp, tcp) = (UdpSocket::from_std(udp).unwrap(), TcpListener::from_std(tcp).unwrap());
        let asked = Arc::new(Mutex::new(Vec::new()));
        let answer = {
            let asked = Arc::clone(&asked);
            Arc::new(move |message: &[u8]| -> Option<Vec<u8>> {
                let query = Message::from_vec(message).unwrap();
                let question = &query.queries[0];
                asked.lock().push((question.name.to_ascii(), question.query_type));
                Some(answer(&query)?.to_vec().unwrap())
            })
        };
        let mut tasks = JoinSet::new();
        let over_udp = Arc::clone(&answer);
        tasks.spawn(async move {
            let mut message = vec![0; 4_096];
            while let Ok((length, client)) = udp.recv_from(&mut message).await {
                if let Some(response) = over_udp(&message[..length]) {
                    let _ = udp.send_to(&response, client).await;
                }
            }
        });
        tasks.spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let Ok(message) = read(&mut stream).await else { continue };
                if let Some(response) = answer(&message) {
                    let _ = write(&mut stream, &response).await;
                }
            }
        });
        Resolver { address, asked, _tasks: tasks }
    }

    /// Answers every query with this address.
    pub(crate) fn with(v4: [u8; 4]) -> Resolver {
        Resolver::start(move |query| {
            Some(response(query, ResponseCode::NoError, vec![address(v4)]))
        })
    }

    /// Answers every query with this code.
    pub(crate) fn failing(code: ResponseCode) -> Resolver {
        Resolver::start(move |query| Some(response(query, code, vec![])))
    }

    /// Names and types of all queries so far.
    pub(crate) fn asked(&self) -> Vec<(String, RecordType)> {
        self.asked.lock().clone()
    }
}
