//! Many peers of one engine: their cost while idle, and the engine's handshake rate.

use super::{
    players::key_of,
    wire::{Link, Wire},
};
use crate::{
    report::{Aim, Row, median},
    usage::{cpu_seconds, mib},
};
use anyhow::Context as _;
use shoal_overlay::{
    Cipher, Engine as _, EngineConfig, Peer, UserspaceEngine, encode_public_key, load_or_create_key,
};
use std::{
    env, fs,
    io::{BufRead as _, BufReader},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    thread,
    time::Duration,
};

const PORT: u16 = 51_820;
/// Keepalive interval that `shoal net` sets for every peer, in seconds.
const KEEPALIVE: u16 = 25;
pub(super) const PEERS: u16 = 1_000;
/// Number of addresses that the peers share. An engine accepts only some handshakes a second from
/// each address.
pub(super) const ADDRESSES: u16 = 100;
/// The network of these addresses.
const NETWORK: &str = "10.98.0.0/16";
/// Aims: MiB of memory, per cent of a CPU, handshakes per CPU second.
const MEMORY_AIM: f64 = 40.0;
const IDLE_AIM: f64 = 0.5;
const HANDSHAKES_AIM: f64 = 3_000.0;

/// Returns the address of a peer outside the tunnel.
pub(super) fn address_of(peer: u16) -> Ipv4Addr {
    Ipv4Addr::new(10, 98, 0, (peer % ADDRESSES) as u8 + 1)
}

pub(super) fn rows(quick: bool) -> anyhow::Result<Vec<Row>> {
    let (runs, seconds, idle) = if quick { (1, 1, 5) } else { (5, 3, 60) };
    let (mut rates, mut rows) = (Vec::new(), Vec::new());
    let mut row = |what: &str, unit, ours, aim| {
        rows.push(Row { what: what.to_owned(), unit, ours, aim });
    };
    for run in 1..=runs {
        let mut crowd = Crowd::start()?;
        rates.push(crowd.handshakes(seconds)?);
        if run == runs {
            let (share, memory) = crowd.idle(idle)?;
            row("1,000 idle peers, memory", "MiB", memory.into(), Aim::AtMost(MEMORY_AIM));
            row("1,000 idle peers, of a processor", "%", share.into(), Aim::AtMost(IDLE_AIM));
        }
    }
    let what = "handshakes answered per CPU second";
    row(what, "1/s", median(rates)?, Aim::AtLeast(HANDSHAKES_AIM));
    Ok(rows)
}

/// An engine at one end of a wire, and its peers at the other.
struct Crowd {
    wire: Wire,
    key: PathBuf,
    processes: Vec<Child>,
}

impl Crowd {
    fn start() -> anyhow::Result<Crowd> {
        let wire = Wire::new(Link::Plain)?;
        let key = env::temp_dir().join(format!("shoal-bench-{}-crowd", std::process::id()));
        let mut crowd = Crowd { wire, key, processes: Vec::new() };
        crowd.wire.run(0, &format!("ip route add {NETWORK} via {}", crowd.wire.address(1)))?;
        // Makes all addresses of the network the peers' own.
        crowd.wire.run(1, &format!("ip route add local {NETWORK} dev lo"))?;
        let me = env::current_exe()?.display().to_string();
        let mut engine = crowd.wire.command(0, &me);
        crowd.processes.push(engine.arg("crowd").arg(&crowd.key).spawn()?);
        Ok(crowd)
    }

    /// Returns the answered handshakes per CPU second of the engine.
    fn handshakes(&mut self, seconds: u64) -> anyhow::Result<f64> {
        let key = encode_public_key(&load_or_create_key(&self.key)?.public_key());
        let engine = SocketAddr::from((self.wire.address(0), PORT)).to_string();
        let mut players = self.wire.command(1, &env::current_exe()?.display().to_string());
        players.args(["players", &key, &engine, &seconds.to_string()]).stdout(Stdio::piped());
        self.processes.push(players.spawn()?);
        let output = self.processes[1].stdout.take().context("it is piped")?;
        let mut lines = BufReader::new(output).lines();
        lines.next().context("the players have ended")??;
        let before = cpu_seconds(self.processes[0].id())?;
        let answered = lines.next().context("the players have ended")??;
        let answered: f64 = answered.parse().context("the players printed no number")?;
        Ok(answered / (cpu_seconds(self.processes[0].id())? - before))
    }

    /// Returns per cent of a CPU, and MiB of memory.
    fn idle(&self, seconds: u64) -> anyhow::Result<(f64, f64)> {
        thread::sleep(Duration::from_secs(2));
        let before = cpu_seconds(self.processes[0].id())?;
        thread::sleep(Duration::from_secs(seconds));
        let used = cpu_seconds(self.processes[0].id())? - before;
        let status = fs::read_to_string(format!("/proc/{}/status", self.processes[0].id()))?;
        Ok((used / seconds as f64 * 100.0, mib(&status, "VmRSS:")?))
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        let _ = fs::remove_file(&self.key);
    }
}

/// Runs Shoal's engine with a thousand peers, until it is killed.
pub(crate) fn serve(key: &Path) -> anyhow::Result<()> {
    let engine = UserspaceEngine::start(EngineConfig {
        device: "wg-crowd".to_owned(),
        listen_port: PORT,
        private_key: load_or_create_key(key)?,
        mtu: 1_420,
        workers: None,
        accepts_aes: false,
        disabled_offloads: Vec::new(),
        polls: true,
        lane: false,
        responsiveness_changed: None,
    })?;
    let peer = |number: u16| Peer {
        public_key: key_of(number).public_key(),
        endpoint: Some((address_of(number), PORT).into()),
        allowed_ips: vec![IpAddr::from(Ipv4Addr::from(0x0a63_0000 | u32::from(number))).into()],
        keepalive: Some(KEEPALIVE),
        overlay_addresses: None,
        paths: None,
        cipher: Cipher::default(),
    };
    engine.set_peers((0..PEERS).map(peer).collect())?;
    loop {
        thread::sleep(Duration::from_secs(60));
    }
}
