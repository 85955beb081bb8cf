use super::*;
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Command,
    time::Duration,
};

const TASK: &str = "web.1";
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";
const ANSWER: [u8; 4] = [127, 0, 0, 1];
const PATIENCE: Option<Duration> = Some(Duration::from_secs(60));

fn ip(arguments: &str) {
    let done = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(done.status.success(), "{arguments}: {done:?}");
}

/// A network namespace, by its name.
struct Container(String);

impl Container {
    fn new(test: &str) -> Container {
        let name = format!("shoal-names-{test}-{}", std::process::id());
        ip(&format!("netns add {name}"));
        ip(&format!("-n {name} link set lo up"));
        Container(name)
    }

    fn on(&self, networks: &[&str]) -> NetEndpoint {
        NetEndpoint {
            task: TASK.into(),
            service: "web".to_owned(),
            netns: Path::new("/var/run/netns").join(&self.0),
            netns_cookie: 1,
            networks: networks.iter().map(|id| (*id).to_owned()).collect(),
            resolvers: Vec::new(),
            outbound: true,
        }
    }

    fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        NetNs::open(&self.on(&[]).netns).unwrap().run_in(work).unwrap()
    }

    fn serve(&self, servers: &mut NameServers, names: &Arc<NameServerState>) {
        servers.serve(names, &[self.on(&["app"])], &[]);
        assert_eq!(servers.failed, BTreeMap::new());
    }

    fn connect(&self) -> TcpStream {
        self.run(|| TcpStream::connect(NAME_SERVER)).unwrap()
    }

    fn assert_resolves(&self) {
        let socket = self.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.connect(NAME_SERVER).unwrap();
        socket.set_read_timeout(PATIENCE).unwrap();
        // The second answer is the kernel's.
        for _ in 0..2 {
            let mut response = [0; 512];
            socket.send(QUERY).unwrap();
            let length = socket.recv(&mut response).unwrap();
            assert!(response[..length].ends_with(&ANSWER));
        }
        let mut stream = self.connect();
        stream.set_read_timeout(PATIENCE).unwrap();
        stream.write_all(&[&[0, QUERY.len() as u8], QUERY].concat()).unwrap();
        let mut length = [0; 2];
        stream.read_exact(&mut length).unwrap();
        let mut response = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut response).unwrap();
        assert!(response.ends_with(&ANSWER));
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        ip(&format!("netns delete {}", self.0));
    }
}

fn with_kernel() -> Arc<NameServerState> {
    Arc::new(NameServerState::new(Forwarder::new(&[])).answering_in_kernel())
}

fn copy(sockets: &Sockets) -> Sockets {
    let (udp, tcp) = sockets.duplicate().unwrap();
    Sockets { udp, tcp }
}

#[test]
fn a_container_keeps_its_name_server_when_its_networks_change() {
    let container = Container::new("change");
    let names = with_kernel();
    let mut servers = NameServers::default();
    let qdiscs = [&["app", "ingress"][..], &["app"]].map(|networks| {
        servers.serve(&names, &[container.on(networks)], &[]);
        assert_eq!(servers.failed, BTreeMap::new());
        let arguments = ["-n", &container.0, "qdisc", "show", "dev", "lo"];
        Command::new("tc").args(arguments).output().unwrap().stdout
    });
    assert_eq!(servers.sockets().count(), 1);
    assert_eq!(qdiscs[0], qdiscs[1], "the second program is attached like the first");
}

#[test]
fn a_container_listens_on_port_53_of_all_addresses_and_still_resolves_names() {
    let container = Container::new("port");
    let names = with_kernel();
    let mut servers = NameServers::default();
    container.serve(&mut servers, &names);
    let _own = Sockets::bind(&container.on(&[]), "[::]:53".parse().unwrap()).unwrap();
    container.assert_resolves();
    assert_eq!(names.counts().in_kernel, 1);

    let sockets = servers.sockets().map(|(key, sockets)| (key, copy(sockets)));
    let mut successor = NameServers::with_sockets(sockets.collect());
    container.serve(&mut successor, &with_kernel());
    names.end_answers();
    container.assert_resolves();
    drop(servers);
    container.assert_resolves();
}

#[test]
fn without_the_kernels_program_the_name_server_takes_port_53() {
    let container = Container::new("plain");
    let mut servers = NameServers::default();
    container.serve(&mut servers, &Arc::new(NameServerState::new(Forwarder::new(&[]))));
    container.assert_resolves();
}
