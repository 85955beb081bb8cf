//! The listening sockets. Each has a task on the main thread, which gives connections to the workers.
use super::{PAUSE, Workers};
use crate::{
    meters::{Refusal, Refused},
    protocol::{self, Reply, Request},
    worker::{Order, Seat, Shared},
};
use rustix::io::Errno;
use shoal_processes::{Channel, descriptors};
use socket2::{Domain, Socket, TcpKeepalive, Type};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    path::Path,
    rc::Rc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, UnixStream},
    task::{AbortHandle, spawn_local},
    time::{sleep, timeout},
};

/// Connections that wait to be accepted, if `somaxconn` allows as many.
const BACKLOG: i32 = 16_384;
/// A silent client is probed after this time, and as often.
const PROBE: Duration = Duration::from_secs(30);
/// For the earlier process to give its sockets.
const HAND_OVER: Duration = Duration::from_secs(5);

type Listener = Rc<TcpListener>;

/// The sockets of the process that is in charge, if there is one. It goes on accepting at them.
pub(super) async fn inherit(control: &Path) -> io::Result<BTreeMap<u16, OwnedFd>> {
    let mut sockets = BTreeMap::new();
    let Ok(stream) = UnixStream::connect(control).await else { return Ok(sockets) };
    let mut channel = Channel::new(stream, protocol::MAX_MESSAGE);
    let ask = async {
        channel.send(&Request::Listeners).await?;
        let Reply::Listeners(ports) = channel.receive::<Reply>().await?? else {
            return Err(io::Error::other("the running process rejected the request"));
        };
        for port in ports {
            sockets.insert(port, descriptors::receive_one(channel.stream()).await?);
        }
        Ok(sockets)
    };
    timeout(HAND_OVER, ask).await?
}

pub(super) struct Listeners {
    shared: &'static Shared,
    workers: Workers,
    /// Until the settings are known.
    inherited: BTreeMap<u16, OwnedFd>,
    open: BTreeMap<u16, (Listener, AbortHandle)>,
    refused: Rc<RefCell<Refused>>,
}

impl Listeners {
    pub(super) fn new(
        shared: &'static Shared,
        workers: Workers,
        inherited: BTreeMap<u16, OwnedFd>,
    ) -> Listeners {
        Listeners { shared, workers, inherited, open: BTreeMap::new(), refused: Rc::default() }
    }

    /// Listens at these ports and no others. Returns those at which it does, and the first failure.
    pub(super) fn follow(
        &mut self,
        ports: impl Iterator<Item = u16>,
    ) -> (Vec<u16>, Option<String>) {
        let (ports, mut failure) = (ports.collect::<BTreeSet<_>>(), None);
        self.open
            .extract_if(.., |port, _| !ports.contains(port))
            .for_each(|(_, (_, task))| task.abort());
        for port in ports {
            if !self.open.contains_key(&port)
                && let Err(error) = self.listen(port)
            {
                failure.get_or_insert(format!("cannot listen at port {port}: {error}"));
            }
        }
        self.inherited.clear();
        (self.open.keys().copied().collect(), failure)
    }

    pub(super) fn close(&mut self) {
        self.follow(std::iter::empty());
    }

    pub(super) fn sockets(&self) -> Vec<(u16, Listener)> {
        self.open.iter().map(|(port, (socket, _))| (*port, socket.clone())).collect()
    }

    pub(super) fn refused(&self) -> Refused {
        *self.refused.borrow()
    }

    fn listen(&mut self, port: u16) -> io::Result<()> {
        let socket = match self.inherited.remove(&port) {
            Some(socket) => socket,
            None => bind(self.shared.tuning.address, port)?,
        };
        let listener = Rc::new(TcpListener::from_std(socket.into())?);
        let (shared, workers, refused) = (self.shared, self.workers.clone(), self.refused.clone());
        let socket = listener.clone();
        let task = spawn_local(async move {
            loop {
                let accepted = socket.accept().await;
                let Ok((Ok(stream), from)) = accepted.map(|(new, from)| (new.into_std(), from))
                else {
                    // Mostly there are no more open files. The connection stays in the queue.
                    sleep(PAUSE).await;
                    continue;
                };
                let client = from.ip().to_canonical();
                let place = shared.admission.lock().handle_connection(client, port);
                match place {
                    Some(place) => {
                        let order = Order::Serve(stream, client, Seat(shared, place));
                        let _ = workers[place.worker].send(order);
                    }
                    None => refused.borrow_mut().count(Refusal::Connections),
                }
            }
        });
        self.open.insert(port, (listener, task.abort_handle()));
        Ok(())
    }
}

/// Connections inherit its options, which saves system calls for each.
fn bind(address: IpAddr, port: u16) -> io::Result<OwnedFd> {
    let at = SocketAddr::new(address, port);
    let socket = match Socket::new(Domain::for_address(at), Type::STREAM, None) {
        Err(error) if at.is_ipv6() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            return bind(Ipv4Addr::UNSPECIFIED.into(), port);
        }
        other => other?,
    };
    if at.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE).with_interval(PROBE))?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
