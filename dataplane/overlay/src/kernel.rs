//! The kernel's own WireGuard as an [`Engine`]. It is configured by netlink, and polled, since it
//! sends no events.
//!
//! One thread has the netlink sockets and polls the device. It carries no packets. The device can
//! outlive the thread, and another engine can adopt the device with its sessions.

mod changes;
mod device;
mod echo_socket;
mod monitor;
mod peer;
mod watch;

use crate::{
    Engine, EngineConfig, EngineStatus, OverlayError, OwnTraffic, Peer, engine::check_mtu,
    peers::validation, worker::tun::is_valid_name,
};
use monitor::Monitor;
use std::{
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::{self, JoinHandle},
};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// A request to the thread.
enum Request {
    SetPeers(Vec<Peer>, SyncSender<Result<(), OverlayError>>),
    SetMtu(u16, SyncSender<()>),
    Status(SyncSender<EngineStatus>),
    Unresponsive(SyncSender<Vec<[u8; 32]>>),
    OwnTraffic(SyncSender<OwnTraffic>),
    /// To the peers with these keys, or to all.
    ProbePaths(Option<Vec<[u8; 32]>>, SyncSender<()>),
    /// The engine ends.
    RemoveDevice(SyncSender<()>),
    /// The engine ends, and its device stays.
    Stop,
}

/// WireGuard in the kernel. Its device outlives it, since another process may be using that, too.
pub struct KernelEngine {
    device: String,
    listen_port: u16,
    public_key: [u8; 32],
    /// Holds at most one request for each calling thread, since a caller waits for its reply. Only
    /// `Stop` has none, and the thread ends at the first. A bounded channel would have to block,
    /// which tokio forbids in the callers' runtime.
    requests: UnboundedSender<Request>,
    thread: Option<JoinHandle<()>>,
}

impl KernelEngine {
    /// Creates the device in the calling thread's network namespace, or adopts the one that an
    /// engine [left](KernelEngine::leave_device). A new device is down and has no address. The
    /// number of workers in `config` is ignored.
    pub fn start(config: EngineConfig) -> Result<KernelEngine, OverlayError> {
        let (device, public_key) = (config.device.clone(), config.private_key.public_key());
        if !is_valid_name(&device) {
            return Err(OverlayError::DeviceName(device));
        }
        check_mtu(config.mtu)?;
        let (requests, received) = unbounded_channel();
        let (opened, result) = sync_channel(1);
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(e) => {
                    let _ = opened.send(Err(OverlayError::Thread(config.device, e)));
                    return;
                }
            };
            runtime.block_on(async {
                match Monitor::open(config).await {
                    Ok((monitor, port)) => {
                        // The starting thread waits for this.
                        let _ = opened.send(Ok(port));
                        monitor.run(received).await;
                    }
                    Err(error) => drop(opened.send(Err(error))),
                }
            });
        };
        let thread = thread::Builder::new().name("overlay-kernel".into()).spawn(run);
        let thread = thread.map_err(|e| OverlayError::Thread(device.clone(), e))?;
        let stopped = || OverlayError::Stopped(device.clone());
        let listen_port = result.recv().map_err(|_| stopped())??;
        Ok(KernelEngine { device, listen_port, public_key, requests, thread: Some(thread) })
    }

    /// The UDP port it is bound to.
    pub fn listen_port(&self) -> u16 {
        self.listen_port
    }

    /// Ends the engine but not the device, which still carries packets.
    pub fn leave_device(&self) {
        let _ = self.requests.send(Request::Stop);
    }

    /// Ends the engine, and returns when the device is gone.
    pub fn remove_device(&self) {
        self.call(Request::RemoveDevice);
    }

    /// Sends a request and waits for the reply. None if the thread has ended.
    fn call<T>(&self, request: impl FnOnce(SyncSender<T>) -> Request) -> Option<T> {
        let (reply, replied): (_, Receiver<T>) = sync_channel(1);
        self.requests.send(request(reply)).ok()?;
        replied.recv().ok()
    }
}

impl Engine for KernelEngine {
    fn set_peers(&self, peers: Vec<Peer>) -> Result<(), OverlayError> {
        validation::check(&peers, &self.public_key)?;
        let stopped = || Err(OverlayError::Stopped(self.device.clone()));
        self.call(|reply| Request::SetPeers(peers, reply)).unwrap_or_else(stopped)
    }

    fn set_mtu(&self, mtu: u32) -> Result<(), OverlayError> {
        let mtu = check_mtu(mtu)?;
        let reply = self.call(|reply| Request::SetMtu(mtu, reply));
        reply.ok_or_else(|| OverlayError::Stopped(self.device.clone()))
    }

    fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    fn status(&self) -> EngineStatus {
        self.call(Request::Status).unwrap_or_default()
    }

    fn unresponsive(&self) -> Vec<[u8; 32]> {
        self.call(Request::Unresponsive).unwrap_or_default()
    }

    fn probe_paths(&self) -> Result<(), OverlayError> {
        let reply = self.call(|reply| Request::ProbePaths(None, reply));
        reply.ok_or_else(|| OverlayError::Stopped(self.device.clone()))
    }

    fn probe_paths_to(&self, keys: &[[u8; 32]]) -> Result<(), OverlayError> {
        let reply = self.call(|reply| Request::ProbePaths(Some(keys.to_vec()), reply));
        reply.ok_or_else(|| OverlayError::Stopped(self.device.clone()))
    }

    fn own_traffic(&self) -> OwnTraffic {
        self.call(Request::OwnTraffic).unwrap_or_default()
    }

    fn public_key(&self) -> [u8; 32] {
        self.public_key
    }

    fn device(&self) -> &str {
        &self.device
    }
}

impl Drop for KernelEngine {
    fn drop(&mut self) {
        // Fails if the thread has ended already, as after `leave_device`.
        let _ = self.requests.send(Request::Stop);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(device = self.device, "the thread of the overlay had panicked");
        }
    }
}
