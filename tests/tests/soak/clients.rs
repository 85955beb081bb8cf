//! Those who use and watch the cluster all the time. Each is a thread that adds to the history.

mod forbidden;
mod inside;
mod outside;
pub(crate) mod register;
pub(crate) mod rows;
mod sizes;
pub(crate) mod status;
pub(crate) mod wire;
mod writers;

use crate::world::{NODES, World};
use shoal_tests::{Segment, address, in_network_of};
use std::{
    io,
    net::{SocketAddr, TcpStream},
    thread::Scope,
    time::Duration,
};

/// After this time without an answer a request has failed.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn start<'scope>(scope: &'scope Scope<'scope, '_>, world: &'scope World) {
    let watchers: [fn(&World); 6] =
        [forbidden::run, inside::run, sizes::run, status::run, wire::run, writers::run];
    for watcher in watchers {
        scope.spawn(move || watcher(world));
    }
    // Each node has its own, so that a dead one keeps no client from the others.
    let clients: [fn(&World, usize); 6] = [
        register::run,
        rows::run,
        outside::published,
        outside::route,
        outside::closed,
        outside::datagrams,
    ];
    for client in clients {
        for node in 0..NODES {
            scope.spawn(move || {
                from_outside(world, || client(world, node)).expect("the outside host stays");
            });
        }
    }
}

fn from_outside<T: Send>(world: &World, act: impl FnOnce() -> T + Send) -> anyhow::Result<T> {
    let host = world.cluster().client(0).holder();
    in_network_of(host, act)
}

fn port_of(node: usize, port: u16) -> SocketAddr {
    SocketAddr::new(address(Segment::Nodes, node).0, port)
}

fn connect(node: usize, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&port_of(node, port), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}
