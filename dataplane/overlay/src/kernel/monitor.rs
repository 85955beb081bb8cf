//! Polls the kernel's device for the [`Watch`], and carries out what that decides.

use super::{Request, changes, device::Device, echo_socket::EchoSocket, watch::Watch};
use crate::{
    DropReason, EngineConfig, EngineStatus, OverlayError, Peer, address::source_to,
    peers::liveness::CHECK_INTERVAL, worker::TICK,
};
use std::{
    collections::BTreeMap,
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc::UnboundedReceiver, time::sleep_until};

/// Failed polls in a row after which the device counts as deleted: one second.
const MAX_FAILURES: u32 = 10;

pub(super) struct Monitor {
    device: Device,
    /// None if the kernel refuses the socket. Then unresponsive peers are not detected.
    echoes: Option<EchoSocket>,
    watch: Watch,
    /// The peers as they are configured in the kernel.
    configured: BTreeMap<[u8; 32], Peer>,
    /// Packets sent to the device, at the last poll.
    tx_packets: u64,
    /// Failed polls in a row.
    failures: u32,
    responsiveness_changed: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Monitor {
    /// Opens the device. Returns its port, too.
    pub(super) async fn open(config: EngineConfig) -> Result<(Monitor, u16), OverlayError> {
        let (device, port, configured) = Device::open(&config).await?;
        let echoes = EchoSocket::open(&config.device);
        if let Err(error) = &echoes {
            tracing::warn!(
                %error,
                "cannot open the socket for probes: unresponsive peers will not be detected"
            );
        }
        let monitor = Monitor {
            device,
            echoes: echoes.ok(),
            watch: Watch::new(
                config.private_key.public_key(),
                config.mtu as u16,
                source_to,
                Instant::now(),
            ),
            configured,
            tx_packets: 0,
            failures: 0,
            responsiveness_changed: config.responsiveness_changed,
        };
        Ok((monitor, port))
    }

    /// Runs until the engine ends or the device is deleted.
    pub(super) async fn run(mut self, mut requests: UnboundedReceiver<Request>) {
        let (mut next_poll, mut next_tick) =
            (Instant::now() + CHECK_INTERVAL, Instant::now() + TICK);
        loop {
            let due = self.watch.take_requests();
            if let Some(echoes) = &self.echoes {
                due.iter().for_each(|request| echoes.send(request));
            }
            let next = next_poll.min(next_tick);
            let echo = async {
                match &mut self.echoes {
                    Some(echoes) => echoes.receive().await.map(<[u8]>::to_vec),
                    None => pending().await,
                }
            };
            tokio::select! {
                request = requests.recv() => match request {
                    Some(Request::SetPeers(peers, reply)) => {
                        let _ = reply.send(self.set_peers(peers).await);
                    }
                    Some(Request::SetMtu(mtu, reply)) => {
                        self.watch.set_device_mtu(mtu);
                        let _ = reply.send(());
                    }
                    Some(Request::Status(reply)) => drop(reply.send(self.status().await)),
                    Some(Request::Unresponsive(reply)) => {
                        let _ = reply.send(self.watch.unresponsive());
                    }
                    Some(Request::OwnTraffic(reply)) => {
                        let _ = reply.send(self.watch.own_traffic());
                    }
                    Some(Request::ProbePaths(keys, reply)) => {
                        self.watch.probe_paths(keys.as_deref());
                        let _ = reply.send(());
                    }
                    None | Some(Request::Stop) => return,
                    Some(Request::RemoveDevice(reply)) => {
                        if let Err(error) = self.device.remove().await {
                            tracing::warn!(%error, "cannot remove the overlay device");
                        }
                        let _ = reply.send(());
                        return;
                    }
                },
                received = echo => match received {
                    Ok(packet) => self.watch.handle_echo(&packet, Instant::now()),
                    Err(error) => tracing::debug!(%error, "cannot read an ICMP echo"),
                },
                () = sleep_until(next.into()) => {
                    let now = Instant::now();
                    if now >= next_poll {
                        match self.check_liveness(now - next_poll, now).await {
                            Ok(()) => self.failures = 0,
                            Err(error) if self.failures == MAX_FAILURES => {
                                return tracing::error!(
                                    %error,
                                    "cannot read the overlay device: the overlay engine stops"
                                );
                            }
                            Err(_) => self.failures += 1,
                        }
                        next_poll = now + CHECK_INTERVAL;
                    }
                    if now >= next_tick {
                        self.watch.tick(now);
                        self.update_keepalives().await;
                        next_tick = now + TICK;
                    }
                }
            }
        }
    }

    async fn set_peers(&mut self, mut peers: Vec<Peer>) -> Result<(), OverlayError> {
        if self.echoes.is_none() {
            // Requests that cannot be sent must not count as unanswered.
            peers.iter_mut().for_each(|peer| peer.overlay_addresses = None);
        }
        self.watch.set_peers(&peers);
        let for_kernel = |mut peer: Peer| {
            peer.allowed_ips.sort();
            peer.keepalive = self.watch.keepalive(&peer.public_key);
            (peer.public_key, peer)
        };
        let wanted: BTreeMap<_, _> = peers.into_iter().map(for_kernel).collect();
        self.device.change(changes::difference(&self.configured, &wanted)).await?;
        self.configured = wanted;
        Ok(())
    }

    /// Detects unresponsive peers. While no packet is sent, this costs one netlink request.
    async fn check_liveness(&mut self, delay: Duration, now: Instant) -> Result<(), OverlayError> {
        let tx_packets = self.device.totals().await?.tx_packets;
        let is_idle = std::mem::replace(&mut self.tx_packets, tx_packets) == tx_packets;
        if is_idle && !self.watch.is_busy() {
            return Ok(());
        }
        self.watch.handle_states(&self.device.peers().await?);
        if self.watch.check_liveness(delay, now)
            && let Some(notify) = &self.responsiveness_changed
        {
            notify();
        }
        Ok(())
    }

    async fn update_keepalives(&mut self) {
        let mut changes = Vec::new();
        // An adopted device keeps its keepalives until the peers are set.
        for (key, configured) in self.configured.iter_mut().filter(|(key, _)| self.watch.knows(key))
        {
            let wanted = self.watch.keepalive(key);
            if configured.keepalive != wanted {
                configured.keepalive = wanted;
                changes.push(changes::keepalive(key, wanted));
            }
        }
        if let Err(error) = self.device.change(changes).await {
            tracing::warn!(%error, "cannot change the persistent keepalive of peers");
        }
    }

    async fn status(&mut self) -> EngineStatus {
        match self.device.peers().await {
            Ok(states) => self.watch.handle_states(&states),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot read the peers' state from the kernel: reporting the last known one"
                );
            }
        }
        let peers = self.watch.status(Instant::now());
        let mut drops: BTreeMap<_, _> =
            DropReason::ALL.iter().map(|reason| (reason.name(), 0)).collect();
        if let Ok(totals) = self.device.totals().await {
            // The kernel reports no reasons.
            drops.insert("kernel_received", totals.rx_errors + totals.rx_dropped);
            drops.insert("kernel_sent", totals.tx_errors + totals.tx_dropped);
        }
        EngineStatus { peers, drops }
    }
}
