//! The service under test: HTTP on two ports, and echoes over TCP and UDP. Each listener and each
//! connection has a thread. The main thread watches the file that makes the HTTP ports misbehave.

use crate::{ECHO_PORT, lasting};
use anyhow::Context as _;
use parking_lot::Mutex;
use shoal_tests::probes::{Files, HTTP_PORT, MESH_PORT, Misbehaviour, TICK};
use socket2::{Domain, SockRef, Socket, Type};
use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

pub(crate) const BIG_PATH: &str = "/big";
pub(crate) const BIG_LENGTH: usize = 200_000;
/// The last bytes of each page.
pub(crate) const PAGE_END: &str = "end of the page";
const BACKLOG: i32 = 128;
/// More connections than a backlog of one admits.
const FILLERS: usize = 3;

struct Server {
    name: String,
    misbehaviour: Mutex<Option<Misbehaviour>>,
    resets_next: AtomicBool,
}

pub(crate) fn run(files: &Files, name: String) -> anyhow::Result<()> {
    let file = files.misbehaviour(&name);
    let server = &Server { name, misbehaviour: Mutex::new(None), resets_next: false.into() };
    let http = [listen(HTTP_PORT)?, listen(MESH_PORT)?];
    let echoes = listen(ECHO_PORT)?;
    let datagrams = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, ECHO_PORT))?;
    thread::scope(|scope| {
        for listener in http {
            scope.spawn(move || {
                loop {
                    if server.is(Misbehaviour::FullQueue) {
                        server.fill_queue(&listener).expect("a listener can change its backlog");
                    }
                    if let Some(client) = accept(&listener) {
                        scope.spawn(|| server.answer_requests(client));
                    }
                }
            });
        }
        scope.spawn(move || {
            loop {
                if let Some(client) = accept(&echoes) {
                    scope.spawn(|| server.echo(client));
                }
            }
        });
        scope.spawn(|| echo_datagrams(&datagrams));
        loop {
            // The file is missing while the server should behave.
            let text = fs::read(&file).ok();
            *server.misbehaviour.lock() = text.and_then(|text| serde_json::from_slice(&text).ok());
            thread::sleep(TICK);
        }
    })
}

impl Server {
    fn is(&self, misbehaviour: Misbehaviour) -> bool {
        *self.misbehaviour.lock() == Some(misbehaviour)
    }

    fn wait_while(&self, misbehaviour: Misbehaviour) {
        while self.is(misbehaviour) {
            thread::sleep(TICK / 2);
        }
    }

    /// Takes each read for one request, since all clients send theirs in one short segment.
    fn answer_requests(&self, mut client: TcpStream) -> io::Result<()> {
        let mut buffer = [0; 4_096];
        while let length @ 1.. = client.read(&mut buffer)? {
            if self.is(Misbehaviour::Hang) {
                self.wait_while(Misbehaviour::Hang);
                break;
            }
            if self.is(Misbehaviour::Reset) && self.resets_next.fetch_not(Ordering::Relaxed) {
                return SockRef::from(&client).set_linger(Some(Duration::ZERO));
            }
            let request = String::from_utf8_lossy(&buffer[..length]);
            let is_big = request.split(' ').nth(1) == Some(BIG_PATH);
            let body = "x".repeat(if is_big { BIG_LENGTH } else { 0 }) + PAGE_END;
            let response =
                format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            client.write_all(response.as_bytes())?;
            if request.contains(" HTTP/1.0\r\n") {
                break;
            }
        }
        Ok(())
    }

    fn echo(&self, mut client: TcpStream) -> io::Result<()> {
        lasting::persist(&client)?;
        client.write_all(self.name.as_bytes())?;
        let mut buffer = [0; 64];
        while let length @ 1.. = client.read(&mut buffer)? {
            client.write_all(&buffer[..length])?;
        }
        Ok(())
    }

    fn fill_queue(&self, listener: &TcpListener) -> io::Result<()> {
        SockRef::from(listener).listen(1)?;
        let own = SocketAddr::from((Ipv4Addr::LOCALHOST, listener.local_addr()?.port()));
        let mut fillers = Vec::new();
        for _ in 0..FILLERS {
            let filler = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            filler.set_nonblocking(true)?;
            // The call returns before the connection is made, and the last one is never made.
            filler.connect(&own.into()).ok();
            fillers.push(filler);
        }
        self.wait_while(Misbehaviour::FullQueue);
        SockRef::from(listener).listen(BACKLOG)
    }
}

fn listen(port: u16) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
        .with_context(|| format!("cannot listen on port {port}"))?;
    SockRef::from(&listener).listen(BACKLOG)?;
    // This also ends `accept`, so that a listener without clients begins to misbehave too.
    SockRef::from(&listener).set_read_timeout(Some(TICK))?;
    Ok(listener)
}

/// Returns the next connection, unless a tick passes first.
fn accept(listener: &TcpListener) -> Option<TcpStream> {
    let (client, _) = listener.accept().ok()?;
    // A connection inherits its listener's timeout.
    client.set_read_timeout(None).ok()?;
    client.set_nodelay(true).ok()?;
    Some(client)
}

fn echo_datagrams(socket: &UdpSocket) {
    let mut buffer = [0; 2_000];
    loop {
        if let Ok((length, client)) = socket.recv_from(&mut buffer) {
            // After an error the answer is missing, and the client counts that.
            socket.send_to(&buffer[..length], client).ok();
        }
    }
}
