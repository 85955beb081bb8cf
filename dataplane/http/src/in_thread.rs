//! The proxy without its process, so that a fuzzer sees which code an input reaches.

use crate::{
    Tuning,
    cores::admission::Admission,
    process::snapshot::Builder,
    protocol::Change,
    serving,
    worker::{Seat, Shared, Worker},
};
use shoal_routes::{Backends, Entries};
use std::{
    io,
    net::{Ipv4Addr, TcpStream},
    sync::Arc,
    time::Instant,
};
use tokio::{sync::Semaphore, task::spawn_local};

/// One worker on the caller's local runtime, with fixed tables. It is not confined, and never freed.
pub struct InThread(&'static Worker);

impl InThread {
    /// Fails if no certificate can be made.
    pub fn new(entries: &Entries, backends: &Backends) -> io::Result<InThread> {
        let tuning = Tuning { workers: 1, ..Tuning::default() };
        let shared = Box::leak(Box::new(Shared {
            started: Instant::now(),
            hostname: "node".to_owned(),
            name_server: (Ipv4Addr::LOCALHOST, 0).into(),
            roots: Arc::new(rustls::RootCertStore::empty()),
            admission: Admission::new(tuning.connections, tuning.workers).into(),
            access_log: None,
            spool: None,
            hashing: Semaphore::new(1),
            finishing: Default::default(),
            wants_spans: false,
            report_now: Default::default(),
            has_outcomes: Default::default(),
            tuning,
        }));
        let mut builder = Builder::new().map_err(io::Error::other)?;
        builder.apply(Change::between(None, entries), Change::between(None, backends), None, None);
        Ok(InThread(Worker::new(shared, builder.snapshot())))
    }

    /// Spawns the task of a connection, which has come to the entry point with this port.
    pub fn serve(&self, stream: TcpStream, port: u16) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let (shared, client) = (self.0.shared, stream.peer_addr()?.ip());
        let place = shared.admission.lock().handle_connection(client, port);
        let seat = Seat(shared, place.ok_or(io::ErrorKind::ConnectionRefused)?);
        spawn_local(serving::serve(self.0, stream, client, seat));
        Ok(())
    }
}
