//! Short TCP connections, one after another, between network namespaces.

use crate::in_network_of;
use anyhow::Context as _;
use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

const PATIENCE: Duration = Duration::from_secs(20);
/// Asks the server to keep a connection open beside the later ones.
const HOLD: u8 = u8::MAX;

/// How a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The client resets it.
    Reset,
    /// The client closes it first.
    ClientFin,
    /// The server closes it first.
    ServerFin,
}

/// Echoes bytes on one connection at a time, until it is dropped.
pub struct EchoServer(TcpListener);

impl EchoServer {
    /// Listens in the network namespace of a process.
    pub fn start(pid: u32, port: u16) -> anyhow::Result<EchoServer> {
        let listener = in_network_of(pid, || TcpListener::bind(("0.0.0.0", port)))??;
        let server = EchoServer(listener.try_clone()?);
        thread::spawn(move || {
            let (mut byte, mut held) = ([0], std::collections::VecDeque::new());
            while let Ok((mut stream, _)) = listener.accept() {
                while stream.read_exact(&mut byte).and_then(|()| stream.write_all(&byte)).is_ok()
                    && ![HOLD, Ending::ServerFin as u8].contains(&byte[0])
                {}
                if byte == [HOLD] {
                    held.push_front(stream);
                    held.truncate(Churn::HELD);
                }
            }
        });
        Ok(server)
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        // This ends the thread's `accept`.
        socket2::SockRef::from(&self.0).shutdown(Shutdown::Both).ok();
    }
}

/// Sends a byte to an [`EchoServer`] and waits for it.
pub fn echo(stream: &mut TcpStream, byte: u8) -> io::Result<()> {
    stream.write_all(&[byte])?;
    stream.read_exact(&mut [0])
}

fn open(to: SocketAddr, byte: u8) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&to, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    echo(&mut stream, byte).map(|()| stream)
}

fn reset(stream: TcpStream) -> io::Result<()> {
    socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))
}

impl Ending {
    /// Makes a connection with one request to an [`EchoServer`], and ends it in this way.
    pub fn connect(self, to: SocketAddr) -> io::Result<()> {
        let mut stream = open(to, self as u8)?;
        match self {
            Ending::Reset => return reset(stream),
            Ending::ClientFin => stream.shutdown(Shutdown::Write)?,
            Ending::ServerFin => {}
        }
        stream.read(&mut [0]).map(drop)
    }
}

/// A client and its server.
#[derive(Clone, Copy, Debug)]
pub struct Churn {
    /// A process in the client's network namespace.
    pub from: u32,
    /// Leads to an [`EchoServer`].
    pub to: SocketAddr,
}

impl Churn {
    /// Connections that stay open meanwhile, as in a client's pool.
    const HELD: usize = 32;

    /// Makes at least `count` connections: with each ending, from many ports and from few. Returns how
    /// many SYNs the client's kernel has sent again.
    pub fn repeated_syns(self, count: usize) -> anyhow::Result<u64> {
        in_network_of(self.from, || {
            let before = repeated_syns(self.from)?;
            for ports in ["32768 60999", "40000 40127"] {
                // Its own sockets in TIME-WAIT would leave the client without ports.
                let _settings = [
                    Setting::new("ip_local_port_range", ports)?,
                    Setting::new("tcp_max_tw_buckets", "0")?,
                ];
                let held: io::Result<Vec<_>> =
                    (0..Self::HELD).map(|_| open(self.to, HOLD)).collect();
                for ending in [Ending::Reset, Ending::ClientFin, Ending::ServerFin] {
                    for number in 0..count.div_ceil(6) {
                        let which = || {
                            format!("connection {number} to {}: {ending:?}, ports {ports}", self.to)
                        };
                        ending.connect(self.to).with_context(which)?;
                    }
                }
                held?.into_iter().try_for_each(reset)?;
            }
            Ok(repeated_syns(self.from)? - before)
        })?
    }
}

/// A setting of this thread's network namespace, with the value that it gets back.
struct Setting(String, String);

impl Setting {
    fn new(name: &str, value: &str) -> io::Result<Setting> {
        let path = format!("/proc/sys/net/ipv4/{name}");
        let before = fs::read_to_string(&path)?;
        fs::write(&path, value).map(|()| Setting(path, before))
    }
}

impl Drop for Setting {
    fn drop(&mut self) {
        fs::write(&self.0, &self.1).ok();
    }
}

/// Returns how many SYNs the kernel has sent again in the network namespace of a process.
pub fn repeated_syns(pid: u32) -> anyhow::Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/net/netstat"))?;
    let (names, values) = text.split_once('\n').context("netstat has one line")?;
    let found = names.split(' ').zip(values.split(' ')).find(|(name, _)| *name == "TCPSynRetrans");
    Ok(found.context("netstat has no TCPSynRetrans")?.1.parse()?)
}
