//! Runs name servers on their sockets. All of them share one thread with a tokio runtime of its own.
//!
//! Each name server has a task that accepts connections and holds hickory's server for UDP. Each
//! datagram, forwarded query and connection has a task, too. All end with the name server's
//! [`DropGuard`].
mod tcp;
mod udp;

use crate::query::Query;
use hickory_server::server::Request;
use parking_lot::Mutex;
use std::{
    io,
    net::{TcpListener, UdpSocket},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};
use tokio::{
    runtime::{Builder, Handle},
    sync::{oneshot, watch},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Pause after an error of a socket, which may be permanent.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// What a name server does with a request.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// It sends this response.
    Response(Vec<u8>),
    /// [`Responder::forward`] has to answer.
    Forward(Box<Query>),
}

/// Answers queries.
pub(crate) trait Responder: Send + Sync + 'static {
    /// Answers at once, if possible.
    fn answer(&self, request: &Request) -> Outcome;

    /// Answers with the help of resolvers.
    fn forward(&self, query: &Query) -> impl Future<Output = Vec<u8>> + Send;
}

/// Starts name servers, and makes them leave their sockets to another process.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    /// Started with the first name server.
    thread: Mutex<Option<Thread>>,
    /// Whether another process has taken over. Each name server has a receiver for as long as it
    /// takes queries from its sockets.
    replaced: watch::Sender<bool>,
}

/// The thread ends when this is dropped.
///
/// There is only one, because it then runs tasks in the order in which they became ready, and
/// hickory's server needs that twice. It starts a task for each datagram without any bound; these
/// run before it gets its next turn, which tokio limits to 128 datagrams. And when it is dropped it
/// cancels those tasks; they run before that happens, so no received query is lost.
#[derive(Debug)]
struct Thread {
    runtime: Handle,
    _end: oneshot::Sender<()>,
}

impl Listeners {
    /// Serves until the result is dropped. The first call starts the thread, in the caller's network
    /// namespace, from which the host's resolvers are queried.
    pub(crate) fn serve(
        &self,
        responder: impl Responder,
        udp: UdpSocket,
        tcp: TcpListener,
    ) -> io::Result<DropGuard> {
        let runtime = self.runtime()?;
        let _entered = runtime.enter();
        let (responder, tasks) = (Arc::new(responder), Tasks::default());
        let udp = udp::serve(Arc::clone(&responder), udp, tasks.clone())?;
        let tcp = tcp::serve(responder, tcp, tasks.clone())?;
        let mut replaced = self.replaced.subscribe();
        tasks.spawn(async move {
            // What was received before still gets its response: those tasks go on.
            tokio::select! {
                biased;
                _ = replaced.wait_for(|replaced| *replaced) => {}
                () = udp => {}
                () = tcp => {}
            }
        });
        Ok(tasks.0.drop_guard())
    }

    /// Returns when no name server takes a further query or connection from its sockets.
    pub(crate) fn leave_sockets(&self) {
        self.replaced.send_replace(true);
        let (replaced, (left, wait)) = (self.replaced.clone(), mpsc::sync_channel::<()>(0));
        let Some(runtime) = self.thread.lock().as_ref().map(|thread| thread.runtime.clone()) else {
            return;
        };
        runtime.spawn(async move {
            replaced.closed().await;
            drop(left);
        });
        let _ = wait.recv();
    }

    fn runtime(&self) -> io::Result<Handle> {
        let mut thread = self.thread.lock();
        let running = match thread.take() {
            Some(running) => running,
            None => Thread::start()?,
        };
        Ok(thread.insert(running).runtime.clone())
    }
}

impl Thread {
    fn start() -> io::Result<Thread> {
        let ((_end, ended), (started, result)) = (oneshot::channel(), mpsc::sync_channel(1));
        // The runtime is built by its thread: the caller is in another one, and may not drop it.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(ended);
            }
            Err(error) => drop(started.send(Err(error))),
        };
        thread::Builder::new().name("dns".to_owned()).spawn(run)?;
        Ok(Thread { runtime: result.recv().map_err(io::Error::other)??, _end })
    }
}

/// Starts tasks that end with their name server.
#[derive(Clone, Default)]
struct Tasks(CancellationToken);

impl Tasks {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}
