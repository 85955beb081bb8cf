//! `shoal-probe` is the service and the clients of the fault matrix. It runs until it is killed.

mod lasting;
mod prober;
mod requests;
mod server;

use clap::{Parser, Subcommand};
use prober::{Probe, Prober};
use shoal_tests::{
    Outside, Segment, address,
    probes::{Files, HTTP_PORT, Kind, MESH_PORT, OUTSIDE, PUBLISHED_PORT, Stream},
};
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    thread,
};

/// The port of the server's echoes, over TCP and UDP (RFC 862).
const ECHO_PORT: u16 = 7;
/// The port of the ingress proxy.
const PROXY_PORT: u16 = 80;

/// Serve or send the probes of the fault matrix.
#[derive(Parser)]
struct Options {
    /// The directory that is shared with the matrix
    directory: PathBuf,
    #[command(subcommand)]
    role: Role,
}

#[derive(Subcommand)]
enum Role {
    /// Answer probes
    Serve {
        /// The name by which clients tell this server from the others
        name: String,
    },
    /// Probe from a container
    Inside {
        /// The number of the container's node
        node: u8,
        /// The VIP of the service with a task on each node
        web: IpAddr,
        /// The VIP of the service with one task
        db: IpAddr,
    },
    /// Probe from the outside host
    Outside {
        /// The numbers of the nodes that it can reach
        nodes: Vec<u8>,
    },
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let files = Files(options.directory);
    match options.role {
        Role::Serve { name } => server::run(&files, name),
        Role::Inside { node, web, db } => {
            let prober = Arc::new(Prober::open(files, node)?);
            let for_lasting = Arc::clone(&prober);
            thread::spawn(move || lasting::run(&for_lasting, SocketAddr::new(web, ECHO_PORT)));
            prober.run(&from_container(node, web, db))
        }
        Role::Outside { nodes } => {
            let probes = Vec::from_iter(nodes.into_iter().flat_map(from_outside));
            Prober::open(files, OUTSIDE)?.run(&probes)
        }
    }
}

fn from_container(node: u8, web: IpAddr, db: IpAddr) -> Vec<Probe> {
    let stream = |kind| Stream { kind, node };
    let at_web = move |port| SocketAddr::new(web, port);
    vec![
        Probe::new(stream(Kind::Vip), move || requests::page(at_web(HTTP_PORT))),
        Probe::new(stream(Kind::Udp), move || requests::echo(at_web(ECHO_PORT))),
        Probe::new(stream(Kind::Big), move || requests::big_page(at_web(HTTP_PORT))),
        Probe::new(stream(Kind::Mesh), move || requests::page(at_web(MESH_PORT))),
        Probe::new(stream(Kind::Db), move || requests::page(SocketAddr::new(db, HTTP_PORT))),
        Probe::new(stream(Kind::Dns), move || requests::look_up("web.", web)),
        Probe::new(stream(Kind::DnsOut), || {
            let name = format!("site0.n{:x}.example.", rand::random::<u64>());
            requests::look_up(&name, Outside::site(0).into())
        }),
        Probe::new(stream(Kind::Out), requests::outside_page),
    ]
}

fn from_outside(node: u8) -> [Probe; 2] {
    let host = address(Segment::Nodes, usize::from(node) - 1).0;
    let probe = |kind, port| {
        Probe::new(Stream { kind, node }, move || requests::page(SocketAddr::new(host, port)))
    };
    [probe(Kind::Port, PUBLISHED_PORT), probe(Kind::Route, PROXY_PORT)]
}
