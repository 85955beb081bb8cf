//! The callers of the proxy between services. The listener of each has a task on the main thread, which
//! gives connections to the workers.
use super::{PAUSE, Workers, keeper::Keeper};
use crate::{
    caller::{Bound, Caller},
    meters::{CallerCounts, Refusal},
    worker::{Order, Seat, Shared},
};
use shoal_routes::destination_number;
use socket2::Socket;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::TcpListener,
    task::{AbortHandle, spawn_local},
    time::sleep,
};

/// For so long a listener is accepted from after another has taken over.
const OVERLAP: Duration = Duration::from_secs(1);

pub(super) struct Callers {
    shared: &'static Shared,
    workers: Workers,
    keeper: &'static Keeper,
    all: Vec<Known>,
    serial: u32,
}

struct Known {
    caller: Arc<Caller>,
    /// The tasks of its listeners, the latest last.
    accepting: Vec<AbortHandle>,
}

impl Callers {
    pub(super) fn new(
        shared: &'static Shared,
        workers: Workers,
        keeper: &'static Keeper,
    ) -> Callers {
        Callers { shared, workers, keeper, all: Vec::new(), serial: 0 }
    }

    pub(super) fn add(
        &mut self,
        about: shoal_routes::Caller,
        listener: OwnedFd,
        netns: OwnedFd,
    ) -> io::Result<()> {
        let listener = Socket::from(listener);
        if !listener.is_listener()? {
            return Err(io::Error::other("the socket does not listen"));
        }
        // Connections inherit it, which saves a system call for each.
        listener.set_tcp_nodelay(true)?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener.into())?;
        // A container that has started again has another namespace.
        let identity = |netns| rustix::fs::fstat(netns).map(|file| (file.st_dev, file.st_ino));
        let present = identity(&netns)?;
        self.retain(|known| {
            let earlier = rustix::fs::fstat(&known.caller.netns).map(|f| (f.st_dev, f.st_ino));
            known.caller.about.id != about.id || earlier == Ok(present)
        });
        for known in self.all.iter_mut().filter(|known| known.caller.about.id == about.id) {
            known.close_after(OVERLAP);
        }
        let same = self.all.iter().position(|known| known.caller.about == about);
        let index = same.unwrap_or_else(|| {
            let namesake = self.all.iter().find(|known| known.caller.about.name == about.name);
            let refused = namesake.map(|known| known.caller.refused.clone()).unwrap_or_default();
            self.serial = self.serial.wrapping_add(1);
            let caller =
                Caller::new(about, self.serial, netns, refused, self.keeper, &self.shared.tuning);
            self.all.push(Known { caller: Arc::new(caller), accepting: Vec::new() });
            self.all.len() - 1
        });
        let known = &mut self.all[index];
        let task = accept(self.shared, self.workers.clone(), known.caller.clone(), listener);
        known.accepting.push(spawn_local(task).abort_handle());
        Ok(())
    }

    pub(super) fn keep(&mut self, ids: &BTreeSet<String>) {
        self.retain(|known| ids.contains(&known.caller.about.id));
    }

    pub(super) fn close_after(&mut self, time: Duration) {
        self.all.iter_mut().for_each(|known| known.close_after(time));
    }

    /// Drops those that have neither a listener nor a connection. No daemon may be left to do it.
    pub(super) fn sweep(&mut self) {
        self.retain(|known| {
            known.caller.open_connections() > 0
                || !known.accepting.iter().all(AbortHandle::is_finished)
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn counts(&self) -> BTreeMap<String, CallerCounts> {
        let mut counts = BTreeMap::<_, CallerCounts>::new();
        for Known { caller, .. } in &self.all {
            let own = counts.entry(caller.about.name.clone()).or_default();
            own.connections += caller.open_connections();
            own.refused = caller.refused.read();
        }
        counts
    }

    fn retain(&mut self, stays: impl Fn(&Known) -> bool) {
        for known in self.all.extract_if(.., |known| !stays(known)) {
            known.accepting.iter().for_each(AbortHandle::abort);
            self.workers
                .iter()
                .for_each(|worker| drop(worker.send(Order::Forget(known.caller.serial))));
        }
    }
}

impl Known {
    fn close_after(&mut self, time: Duration) {
        self.accepting.retain(|task| !task.is_finished());
        let tasks = self.accepting.clone();
        spawn_local(async move {
            sleep(time).await;
            tasks.iter().for_each(AbortHandle::abort);
        });
    }
}

async fn accept(
    shared: &'static Shared,
    workers: Workers,
    caller: Arc<Caller>,
    listener: TcpListener,
) {
    loop {
        let Ok(stream) = listener.accept().await.and_then(|(stream, _)| stream.into_std()) else {
            // Mostly there are no more open files. The connection stays in the queue.
            sleep(PAUSE).await;
            continue;
        };
        let Some(number) = stream.local_addr().ok().and_then(|at| destination_number(at.ip()))
        else {
            caller.refused.count(Refusal::Destination);
            continue;
        };
        let Some(permit) = caller.permit(Bound::Connections) else { continue };
        // All callers have the same address, so their numbers stand for them.
        let place =
            shared.admission.lock().handle_connection(Ipv4Addr::from_bits(caller.serial).into(), 0);
        match place {
            Some(place) => {
                let order = Order::ServeCaller(stream, number, permit, Seat(shared, place));
                let _ = workers[place.worker].send(order);
            }
            None => caller.refused.count(Refusal::Connections),
        }
    }
}
