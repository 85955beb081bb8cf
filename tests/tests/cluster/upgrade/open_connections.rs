//! Connections that stay open while daemons are replaced.

use shoal_tests::{Cluster, RunningTask, Segment, address, in_network_of, patiently, wait_for};
use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

/// Port of the tasks' echo servers.
pub(super) const TARGET: u16 = 7_000;
/// Port under which it is published.
pub(super) const PUBLISHED: u16 = 8_152;
/// Port of the echo server outside the cluster.
const OUTSIDE: u16 = 8_004;

const TIMEOUT: Duration = Duration::from_secs(10);

/// One connection for each way through the data plane, with its name.
pub(super) struct OpenConnections(Vec<(String, TcpStream)>);

/// Sends back what it receives on each connection.
fn echo(listener: TcpListener) {
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let mut word = [0; 4];
                while stream.read_exact(&mut word).is_ok() && stream.write_all(&word).is_ok() {}
            });
        }
    });
}

/// Sends a word and receives it.
fn say(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut word = [0; 4];
    stream.write_all(b"word").and_then(|()| stream.read_exact(&mut word))
}

impl OpenConnections {
    /// `tasks` are those of the service `up-web`; `probe` is a container on its network.
    pub(super) fn start(cluster: &Cluster, tasks: &[RunningTask], probe: &RunningTask) -> Self {
        for task in tasks {
            echo(in_network_of(task.pid, || TcpListener::bind(("::", TARGET)).unwrap()).unwrap());
        }
        let client = cluster.client(0);
        echo(client.in_network(|| TcpListener::bind(("::", OUTSIDE)).unwrap()).unwrap());
        let network = cluster.network_id("up-app").unwrap();
        let remote = tasks.iter().find(|task| task.node != probe.node).expect("one task a node");
        let remote = IpAddr::from(remote.address_on(&network).unwrap());
        let vip = IpAddr::from(cluster.vip("up-web", "up-app").unwrap());

        let published = cluster.nodes().iter().map(|node| {
            let name = format!("to the published port of {}", node.name());
            (name, client.holder(), node.addr(), PUBLISHED)
        });
        let of_container = [
            ("from a container through the tunnel", remote, TARGET),
            ("from a container to a virtual address", vip, TARGET),
            ("from a container to the outside", address(Segment::Clients, 0).0, OUTSIDE),
        ];
        let of_container =
            of_container.map(|(name, to, port)| (name.to_owned(), probe.pid, to, port));
        let open = |(name, from, to, port): (String, u32, IpAddr, u16)| {
            let stream = wait_for(&format!("a connection {name}"), patiently(), || {
                let mut stream = in_network_of(from, || {
                    TcpStream::connect_timeout(&(to, port).into(), TIMEOUT)
                })??;
                stream.set_read_timeout(Some(TIMEOUT))?;
                say(&mut stream)?;
                // Later checks are not retried.
                stream.set_read_timeout(Some(patiently()))?;
                Ok(stream)
            });
            (name, stream.unwrap())
        };
        OpenConnections(published.chain(of_container).map(open).collect())
    }

    /// Checks that each connection still carries data in both directions.
    pub(super) fn check(&mut self, when: &str) {
        for (name, stream) in &mut self.0 {
            if let Err(error) = say(stream) {
                panic!("{when}: a connection {name} has ended: {error}");
            }
        }
    }
}
