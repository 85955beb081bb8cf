//! A WireGuard tunnel between the two ends of the wire, with a choice of implementations, and
//! measurements of its traffic.

use super::wire::Wire;
use crate::{control::directory, usage::cpu_seconds};
use anyhow::{Context as _, ensure};
use shoal_overlay::{
    Cipher, Engine as _, EngineConfig, OverlayAddresses, Peer, UserspaceEngine, decode_public_key,
    encode_public_key, load_or_create_key,
};
use shoal_tests::{patiently, wait_for};
use std::{
    env, fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

/// The first tunnel's port.
const PORT: u16 = 51_820;

/// The WireGuard implementation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Carrier {
    /// Shoal's engine with this many workers, or with one for each CPU.
    Shoal(Option<u8>),
    /// The same with AES-256-GCM.
    ShoalAes,
    /// The same with WireGuard's cipher and without polling.
    ShoalSleeping,
    Boringtun,
    WireguardGo,
    Gotatun,
}

impl Carrier {
    pub(super) fn name(self) -> &'static str {
        match self {
            Carrier::Shoal(_) => "shoal",
            Carrier::ShoalAes => "shoal with AES-256-GCM",
            Carrier::ShoalSleeping => "shoal without polling",
            Carrier::Boringtun => "boringtun-cli",
            Carrier::WireguardGo => "wireguard-go",
            Carrier::Gotatun => "gotatun",
        }
    }

    /// Arguments of Shoal's engine for its settings.
    fn arguments(self) -> Option<String> {
        match self {
            Carrier::Shoal(workers) => workers.map(|workers| format!("--workers={workers}")),
            Carrier::ShoalAes => Some("--aes".to_owned()),
            Carrier::ShoalSleeping => Some("--without-polling".to_owned()),
            _ => None,
        }
    }

    fn program(self) -> anyhow::Result<PathBuf> {
        Ok(match self {
            Carrier::Shoal(_) | Carrier::ShoalAes | Carrier::ShoalSleeping => env::current_exe()?,
            // The newest version, unpacked separately. An installed one may be older.
            Carrier::WireguardGo => directory()?.join("usr/bin/wireguard-go"),
            Carrier::Boringtun | Carrier::Gotatun => self.name().into(),
        })
    }
}

pub(super) struct Tunnel<'a> {
    wire: &'a Wire,
    index: u8,
    engines: Vec<Child>,
    directory: PathBuf,
}

/// Returns an end's address within the tunnel.
fn inside(index: u8, end: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, index, end as u8 + 1)
}

/// Returns the device's name. It is different at both ends, as other implementations name their
/// control sockets after it.
fn device(index: u8, end: usize) -> String {
    format!("wg{index}-{end}")
}

/// Returns the control socket through which `wg` configures another implementation.
fn control(device: &str) -> PathBuf {
    format!("/var/run/wireguard/{device}.sock").into()
}

impl Tunnel<'_> {
    /// `index` is the number of the tunnel on its wire.
    pub(super) fn start(wire: &Wire, carrier: Carrier, index: u8) -> anyhow::Result<Tunnel<'_>> {
        let directory = env::temp_dir().join(format!("shoal-bench-{}-{index}", std::process::id()));
        fs::create_dir_all(&directory)?;
        let mut tunnel = Tunnel { wire, index, engines: Vec::new(), directory };
        let files = [0, 1].map(|end| tunnel.directory.join(format!("key{end}")));
        let [a, b] = &files;
        let keys = [load_or_create_key(a)?, load_or_create_key(b)?];
        let keys = keys.map(|key| encode_public_key(&key.public_key()));
        for (end, (key, peer)) in files.iter().zip(keys.iter().rev()).enumerate() {
            tunnel.engine(carrier, end, key, peer)?;
            let device = device(index, end);
            for line in [
                format!("ip addr add {}/24 dev {device}", inside(index, end)),
                // The maximum GSO packet whose segments fit into one send call.
                format!("ip link set {device} gso_max_size {}", shoal_overlay::GSO_MAX_SIZE),
                format!("ip link set {device} mtu {} up", wire.link.mtu()),
                // See `crate::congestion`.
                format!("ip route add {} dev {device} congctl cubic", inside(index, 1 - end)),
            ] {
                wire.run(end, &line)?;
            }
        }
        let ping = format!("busybox ping -c 1 -W 1 {}", inside(index, 1));
        wait_for("the tunnel", patiently(), || wire.run(0, &ping))?;
        // Further workers start with the first flows.
        tunnel.tcp(8, 1)?;
        Ok(tunnel)
    }

    fn engine(
        &mut self,
        carrier: Carrier,
        end: usize,
        key: &Path,
        peer: &str,
    ) -> anyhow::Result<()> {
        let (wire, index, port) = (self.wire, self.index, PORT + u16::from(self.index));
        let endpoint = SocketAddr::from((wire.address(1 - end), port));
        let (device, peer_address) = (device(index, end), inside(index, 1 - end));
        let program = carrier.program()?.display().to_string();
        let installed = Command::new(&program).arg("--version").output();
        installed.with_context(|| format!("{program}: `cargo xtask bench` installs it"))?;
        if carrier == Carrier::Boringtun {
            // The engine reads the MTU only when it opens the device, and truncates longer packets.
            wire.run(end, &format!("ip tuntap add {device} mode tun multi_queue"))?;
            wire.run(end, &format!("ip link set {device} mtu {}", wire.link.mtu()))?;
        }
        let mut command = wire.command(end, &program);
        match carrier {
            Carrier::Shoal(_) | Carrier::ShoalAes | Carrier::ShoalSleeping => command
                .args(["carry", &device, &format!("--mtu={}", wire.link.mtu())])
                .args(carrier.arguments())
                .arg(key)
                .args([peer, &endpoint.to_string()])
                .args([inside(index, end).to_string(), peer_address.to_string()]),
            Carrier::Boringtun | Carrier::Gotatun => {
                command.args(["-f", &device, "--disable-drop-privileges"])
            }
            Carrier::WireguardGo => command.args(["-f", &device]),
        };
        command.env("WG_PROCESS_FOREGROUND", "1").stdout(Stdio::null()).stderr(Stdio::null());
        self.engines.push(command.spawn().with_context(|| format!("cannot start {program}"))?);
        let there = format!("ip link show {device}");
        wait_for("the device", patiently(), || wire.run(end, &there))?;
        if !matches!(carrier, Carrier::Shoal(_) | Carrier::ShoalAes | Carrier::ShoalSleeping) {
            let set = format!(
                "wg set {device} private-key {} listen-port {port} peer {peer} endpoint {endpoint} \
                 allowed-ips {peer_address}/32",
                key.display(),
            );
            // `wg` deletes a socket that is bound but does not listen yet.
            wait_for("the engine to listen", patiently(), || {
                Ok(UnixStream::connect(control(&device))?)
            })?;
            wire.run(end, &set)?;
        }
        Ok(())
    }

    /// Returns the throughput of several TCP streams in Gbit/s, and Gbit per CPU second.
    pub(super) fn tcp(&self, streams: usize, seconds: u64) -> anyhow::Result<[f64; 2]> {
        self.iperf(&format!("-P {streams}"), seconds)
    }

    /// Returns the received datagrams in Gbit/s, with more sent than the tunnel can carry.
    pub(super) fn flood(&self, seconds: u64) -> anyhow::Result<f64> {
        Ok(self.iperf("-u -b 0 -l 1372", seconds)?[0])
    }

    fn iperf(&self, options: &str, seconds: u64) -> anyhow::Result<[f64; 2]> {
        let mut server = self.wire.command(1, "iperf3");
        let mut server = server.args(["-s", "-1"]).stdout(Stdio::null()).spawn()?;
        let listens = "busybox netstat -ltn";
        let result = wait_for("iperf3 to listen", patiently(), || {
            ensure!(self.wire.run(1, listens)?.contains(":5201 "));
            Ok(())
        })
        .and_then(|()| {
            let before = self.processor_time()?;
            let server = inside(self.index, 1);
            let line = format!("iperf3 -J -c {server} -t {seconds} {options}");
            let report: serde_json::Value = serde_json::from_str(&self.wire.run(0, &line)?)?;
            Ok((report, self.processor_time()? - before))
        });
        if result.is_err() {
            server.kill()?;
        }
        server.wait()?;
        let (report, engines) = result?;
        let end = report.get("end").context("iperf3 gave no result")?;
        let number = |path: &str| end.pointer(path).and_then(serde_json::Value::as_f64);
        // For datagrams the total includes lost ones, which are subtracted.
        let lost = number("/sum/lost_percent").unwrap_or(0.0) / 100.0;
        let bits = number("/sum_received/bits_per_second").filter(|bits| *bits > 0.0);
        let bits = bits.or_else(|| Some(number("/sum/bits_per_second")? * (1.0 - lost)));
        let gbit = bits.with_context(|| format!("iperf3 measured nothing: {end}"))? / 1e9;
        let of_iperf = |side: &str| number(&format!("/cpu_utilization_percent/{side}_total"));
        let percent = of_iperf("host").zip(of_iperf("remote")).map(|(a, b)| a + b);
        let iperf = percent.context("iperf3 reported no CPU usage")? / 100.0;
        Ok([gbit, gbit * seconds as f64 / (engines + iperf * seconds as f64)])
    }

    /// Returns the CPU seconds of both engines.
    fn processor_time(&self) -> anyhow::Result<f64> {
        self.engines.iter().map(|engine| cpu_seconds(engine.id())).sum()
    }
}

/// Returns the sequential requests per second on a connection through each of two tunnels. The
/// tunnels alternate, so that other load on the machine affects both. There are `pause` microseconds
/// between a response and the next request.
pub(super) fn requests(
    [ours, peer]: [&Tunnel<'_>; 2],
    pause: u64,
    seconds: u64,
) -> anyhow::Result<[f64; 2]> {
    let (wire, me) = (ours.wire, env::current_exe()?.display().to_string());
    let mut server = wire.command(1, &me).args(["answer", "5202", "1"]).spawn()?;
    let to = [ours, peer].map(|tunnel| format!("{}:5202", inside(tunnel.index, 1))).join(" ");
    // A turn has many requests, so that the polling of one tunnel hardly overlaps with the other's.
    let turn = format!("--calls=100 --pause={pause}");
    let ask = |seconds| wire.run(0, &format!("{me} ask {turn} {seconds} 1 {to}"));
    let rates = wait_for("an answer", patiently(), || ask(1)).and_then(|_| ask(seconds));
    server.kill()?;
    server.wait()?;
    let rates = rates?;
    let (ours, peer) = rates.split_once('\n').context("shoal-bench printed one line")?;
    Ok([ours.trim().parse()?, peer.trim().parse()?])
}

impl Drop for Tunnel<'_> {
    fn drop(&mut self) {
        for engine in &mut self.engines {
            let _ = engine.kill();
            let _ = engine.wait();
        }
        // Sockets of other implementations outlive a kill, as do devices that they did not create.
        for end in 0..2 {
            let device = device(self.index, end);
            let _ = fs::remove_file(control(&device));
            let _ = self.wire.run(end, &format!("ip link del {device}"));
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Settings of Shoal's engine.
#[derive(clap::Args)]
pub(crate) struct Settings {
    #[arg(long)]
    mtu: u32,
    #[arg(long)]
    workers: Option<u8>,
    #[arg(long)]
    aes: bool,
    #[arg(long)]
    without_polling: bool,
}

/// Runs Shoal's engine with one peer, until it is killed.
pub(crate) fn carry(
    device: String,
    key: &Path,
    peer: &str,
    endpoint: SocketAddr,
    [own, peer_address]: [Ipv4Addr; 2],
    Settings { mtu, workers, aes, without_polling }: Settings,
) -> anyhow::Result<()> {
    let engine = UserspaceEngine::start(EngineConfig {
        device,
        listen_port: endpoint.port(),
        private_key: load_or_create_key(key)?,
        mtu,
        workers,
        accepts_aes: aes,
        disabled_offloads: Vec::new(),
        polls: !without_polling,
        lane: false,
        responsiveness_changed: None,
    })?;
    engine.set_peers(vec![Peer {
        public_key: decode_public_key(peer)?,
        endpoint: Some(endpoint),
        allowed_ips: vec![std::net::IpAddr::from(peer_address).into()],
        keepalive: None,
        overlay_addresses: Some(OverlayAddresses { own, peer: peer_address }),
        paths: None,
        cipher: if aes { Cipher::Aes256Gcm } else { Cipher::default() },
    }])?;
    loop {
        thread::sleep(Duration::from_secs(60));
    }
}
