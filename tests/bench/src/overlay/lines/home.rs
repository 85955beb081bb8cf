//! A manager, a worker behind the line, and the transfers from that worker.

use super::{
    cubic,
    visitors::{self, Latency, Visited},
};
use crate::{
    overlay::{
        tunnel::{Carrier, Tunnel},
        wire::Wire,
    },
    servers::image_with,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    Cluster, Delay, Line, Node, RunningTask, WEB_IMAGE, patiently, wait_for, web_image,
};
use std::{
    net::SocketAddr,
    path::Path,
    process::{Child, Stdio},
    thread,
    time::{Duration, Instant},
};

const MANAGER: usize = 0;
const WORKER: usize = 1;
const IMAGE: &str = "shoal-bench:lines";
/// Published ports, the port of the worker's own server, and the port of the mesh.
const SITE_PORT: u16 = 8_080;
const FILES_PORT: u16 = 8_081;
const PLAIN_PORT: u16 = 5_301;
const STREAM_PORT: u16 = 8_082;
/// Puts wireguard-go's port well apart from the overlay's.
const TUNNEL_INDEX: u8 = 40;
const IDLE_LENGTH: Duration = Duration::from_secs(2);
/// Time for the modem's buffer to empty after a transfer.
const PAUSE: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Transfer {
    PlainTcp,
    WireguardGo,
    Download,
    EightDownloads,
    VolumeMove,
    GrpcStream,
}

impl Transfer {
    pub(super) fn name(self) -> &'static str {
        match self {
            Transfer::PlainTcp => "plain TCP",
            Transfer::WireguardGo => "wireguard-go",
            Transfer::Download => "a download",
            Transfer::EightDownloads => "eight downloads",
            Transfer::VolumeMove => "a volume move",
            Transfer::GrpcStream => "a gRPC stream",
        }
    }
}

pub(super) struct Home<'a> {
    cluster: &'a Cluster,
    site: String,
    /// The container on the manager that reads gRPC streams.
    caller: RunningTask,
    plain_server: Child,
}

impl<'a> Home<'a> {
    /// `cluster` has two nodes without daemons, and a client.
    pub(super) fn start(cluster: &'a Cluster) -> anyhow::Result<Home<'a>> {
        cubic::make_default(cluster.client(0))?;
        for node in cluster.nodes() {
            cubic::make_default(node)?;
            node.start_daemon()?;
        }
        cluster.form_swarm(2)?;
        cluster.load_image(&web_image()?)?;
        cluster.load_image(&image_with(IMAGE, &[Path::new("/usr/bin/iperf3")], "true")?)?;
        let manager = cluster.node(MANAGER);
        let create = format!("shoal service create -d --stop-grace-period 1s {}", cubic::OPTION);
        let at_home = format!("{create} --constraint node.role==worker");
        let script = format!(
            "shoal node update --label-add shoal.relay=true {relay}
             shoal network create -d overlay app
             {at_home} --name site -p {SITE_PORT}:80 {WEB_IMAGE}
             {at_home} --name files -p {FILES_PORT}:5201 --mount type=tmpfs,dst=/tmp \
                {IMAGE} /usr/bin/iperf3 -s
             {at_home} --name streams --network app --label shoal.http.ports={STREAM_PORT} \
                {IMAGE} /usr/bin/shoal-bench send-streams {STREAM_PORT}
             {create} --constraint node.role==manager --name caller --network app {IMAGE} sleep 9999",
            relay = manager.name(),
        );
        manager.shell(&script)?.ok()?;
        for service in ["site", "files", "streams"] {
            cluster.wait_for_tasks(service, 1, patiently())?;
        }
        let caller = cluster.wait_for_tasks("caller", 1, patiently())?.remove(0);
        let mut server = cluster.node(WORKER).command("iperf3");
        server.args(["-s", "-p", &PLAIN_PORT.to_string()]).stdout(Stdio::null());
        let site = format!("http://{}:{SITE_PORT}/", manager.addr());
        Ok(Home { cluster, site, caller, plain_server: server.spawn()? })
    }

    /// Puts the worker behind a line, until the returned value is dropped.
    pub(super) fn connect(&self, line: Line) -> anyhow::Result<Delay<'a>> {
        let emulated = self.cluster.line(WORKER, line)?;
        wait_for("the site", patiently(), || self.cluster.client(0).http_get(&self.site))?;
        Ok(emulated)
    }

    pub(super) fn block_udp(&self) -> anyhow::Result<()> {
        let rules = "table inet office {
            chain in { type filter hook prerouting priority -300; iif eth0 meta l4proto udp drop; }
            chain out { type filter hook postrouting priority 0; oif eth0 meta l4proto udp drop; }
        }";
        self.worker().run(&["nft", rules])?.ok().map(drop)
    }

    pub(super) fn idle(&self) -> anyhow::Result<Latency> {
        let wait = || {
            thread::sleep(IDLE_LENGTH);
            Ok(())
        };
        Ok(visitors::during(self.cluster.client(0), &self.site, wait)?.latency)
    }

    /// Returns Mbit/s, and what visitors have seen meanwhile.
    pub(super) fn transfer(
        &self,
        transfer: Transfer,
        line: Line,
        length: Duration,
    ) -> anyhow::Result<Visited<f64>> {
        let files = SocketAddr::new(self.manager().addr(), FILES_PORT);
        let visited = match transfer {
            Transfer::PlainTcp => {
                let server = SocketAddr::new(self.worker().addr(), PLAIN_PORT);
                self.visited(|| self.download(server, 1, length))
            }
            Transfer::Download => self.visited(|| self.download(files, 1, length)),
            Transfer::EightDownloads => self.visited(|| self.download(files, 8, length)),
            Transfer::GrpcStream => self.visited(|| self.read_stream(length)),
            Transfer::VolumeMove => self.move_volume(line.up * length.as_secs_f64()),
            Transfer::WireguardGo => {
                let wire = Wire::between(self.worker(), self.manager())?;
                let tunnel = Tunnel::start(&wire, Carrier::WireguardGo, TUNNEL_INDEX)?;
                self.visited(|| Ok(tunnel.tcp(1, length.as_secs())?[0] * 1e3))
            }
        };
        thread::sleep(PAUSE);
        visited
    }

    fn visited(
        &self,
        transfer: impl FnOnce() -> anyhow::Result<f64> + Send,
    ) -> anyhow::Result<Visited<f64>> {
        visitors::during(self.cluster.client(0), &self.site, transfer)
    }

    fn download(&self, from: SocketAddr, streams: usize, length: Duration) -> anyhow::Result<f64> {
        let address = from.ip();
        let port = from.port();
        let seconds = length.as_secs();
        let line = format!("iperf3 -J -R -c {address} -p {port} -P {streams} -t {seconds}");
        let output = self.cluster.client(0).run(&Vec::from_iter(line.split(' ')))?.ok()?;
        let report: serde_json::Value = serde_json::from_str(&output)?;
        let bits = report["end"]["sum_received"]["bits_per_second"].as_f64();
        Ok(bits.with_context(|| format!("iperf3 measured nothing: {}", report["error"]))? / 1e6)
    }

    fn read_stream(&self, length: Duration) -> anyhow::Result<f64> {
        let from = SocketAddr::from((self.cluster.vip("streams", "app")?, STREAM_PORT));
        let script = format!("/usr/bin/shoal-bench receive-stream {from} {}", length.as_secs());
        Ok(self.cluster.exec(&self.caller, &script)?.ok()?.trim().parse()?)
    }

    /// The time of the whole command counts.
    fn move_volume(&self, megabits: f64) -> anyhow::Result<Visited<f64>> {
        let volume = format!("data{}", rand::random::<u32>());
        let megabytes = (megabits / 8.0).round();
        let fill = format!(
            "shoal run --rm --network none -v {volume}:/data {WEB_IMAGE} \
             dd if=/dev/urandom of=/data/rows bs=1000000 count={megabytes}"
        );
        self.worker().shell(&fill)?.ok()?;
        wait_for("the manager to know the volume", patiently(), || {
            let listing = self.manager().shoal(&["volume", "ls", "--cluster"])?.ok()?;
            ensure!(listing.contains(&volume), "{listing}");
            Ok(())
        })?;
        self.visited(|| {
            let began = Instant::now();
            self.manager().shoal(&["volume", "move", &volume, self.manager().name()])?.ok()?;
            Ok(megabytes * 8.0 / began.elapsed().as_secs_f64())
        })
    }

    fn manager(&self) -> &Node {
        self.cluster.node(MANAGER)
    }

    fn worker(&self) -> &Node {
        self.cluster.node(WORKER)
    }
}

impl Drop for Home<'_> {
    fn drop(&mut self) {
        // The server may have ended already.
        self.plain_server.kill().ok();
        self.plain_server.wait().ok();
    }
}
