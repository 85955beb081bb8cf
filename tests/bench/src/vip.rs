//! Traffic through the VIP, compared with the address of the only task behind it. The path is the
//! same.

use crate::{
    report::{Aim, Row, middle},
    traffic::Connections,
};
use anyhow::{Context as _, ensure};
use shoal_images::testimage::busybox_archive;
use shoal_tests::{Cluster, Outcome, RunningTask, busybox, patiently, wait_for};
use std::{
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
};

pub(crate) const IMAGE: &str = "shoal-bench:1";
/// Ports of the servers in the image: iperf3, accepting and closing, answering one byte, answering
/// [`TRANSFER_BYTES`] bytes.
pub(crate) const IPERF_PORT: u16 = 5201;
pub(crate) const ACCEPT_PORT: u16 = 5202;
pub(crate) const ANSWER_PORT: u16 = 5203;
pub(crate) const TRANSFER_PORT: u16 = 5204;
/// This transfer takes some milliseconds, so that the other cost of a request does not matter.
pub(crate) const TRANSFER_BYTES: usize = 4 << 20;
/// The VIP has a cost only once per connection, so throughput must stay the same within noise.
const THROUGHPUT_AIM: f64 = 0.95;
/// Each connection needs one more look-up and one more rewrite.
const CONNECTIONS_AIM: f64 = 0.90;

struct Plan {
    runs: usize,
    seconds: u64,
}

pub(crate) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let plan = if quick { Plan { runs: 1, seconds: 1 } } else { Plan { runs: 5, seconds: 5 } };
    let cluster = Cluster::builder().nodes(2).swarm().start()?;
    cluster.load_image(&image()?)?;
    let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
    docker(&["network", "create", "-d", "overlay", "bench"])?;
    let create = ["service", "create", "-d", "--network", "bench", "--name"];
    docker(&[&create[..], &["server", IMAGE]].concat())?;
    docker(&[&create[..], &["client", "--replicas", "2", IMAGE, "sleep", "1000000"]].concat())?;
    let server = cluster.wait_for_tasks("server", 1, patiently())?.remove(0);
    let client_tasks = cluster.wait_for_tasks("client", 2, patiently())?;
    let direct = server.address_on(&cluster.network_id("bench")?)?;
    let vip = cluster.vip("server", "bench")?;
    let mut rows = Vec::new();
    for (location, same) in [("same node", true), ("other node", false)] {
        let client_task =
            client_tasks.iter().find(|client_task| (client_task.node == server.node) == same);
        let client_task = client_task.context("the clients are not on different nodes")?;
        wait_for("the VIP to answer", patiently(), || {
            connections(&cluster, client_task, [vip, direct], 1)
        })?;
        let both = [vip, direct];
        let gigabits = TRANSFER_BYTES as f64 * 8.0 / 1e9;
        rows.push(compare(
            format!("TCP throughput, {location}"),
            "Gbit/s",
            THROUGHPUT_AIM,
            // Each run uses new connections, and runs of the same kind differ. So there are many
            // short runs.
            2 * plan.runs * plan.seconds as usize,
            |vip_first| {
                let rates = requests(
                    &cluster,
                    client_task,
                    both,
                    TRANSFER_PORT,
                    TRANSFER_BYTES,
                    vip_first,
                )?;
                Ok(rates.map(|rate| rate * gigabits))
            },
        )?);
        rows.push(compare(
            format!("TCP connections, {location}"),
            "1/s",
            CONNECTIONS_AIM,
            plan.runs,
            |_| Ok(connections(&cluster, client_task, both, plan.seconds)?.map(|seen| seen.rate)),
        )?);
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

/// Returns the run with the median ratio. Each run measures Shoal and the peer in turn. The VIP is
/// first in half of the runs.
pub(crate) fn compare(
    what: String,
    unit: &'static str,
    least: f64,
    runs: usize,
    measure: impl Fn(bool) -> anyhow::Result<[f64; 2]>,
) -> anyhow::Result<Row> {
    let run = |run| measure(run % 2 == 0).with_context(|| format!("{what}, run {run}"));
    let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
    Ok(Row { what, unit, ours, aim: Aim::Ratio { peer, least } })
}

/// Returns the requests of `bytes` bytes per second for two targets. They alternate many times, as
/// separate measurements differ by more than the expected result.
pub(crate) fn requests(
    cluster: &Cluster,
    from: &RunningTask,
    mut both: [Ipv4Addr; 2],
    port: u16,
    bytes: usize,
    in_order: bool,
) -> anyhow::Result<[f64; 2]> {
    both.rotate_left(usize::from(!in_order));
    let [first, second] = both;
    let script = format!("shoal-bench ask 1 {bytes} {first}:{port} {second}:{port}");
    let output = cluster.exec(from, &script)?.ok()?;
    let (first, second) = output.split_once('\n').context("shoal-bench printed one line")?;
    let mut rates = [first.trim().parse()?, second.trim().parse()?];
    rates.rotate_left(usize::from(!in_order));
    Ok(rates)
}

pub(crate) fn throughput(
    cluster: &Cluster,
    from: &RunningTask,
    to: Ipv4Addr,
    seconds: u64,
) -> anyhow::Result<f64> {
    let script = format!("iperf3 -J -c {to} -p {IPERF_PORT} -t {seconds}");
    let report: serde_json::Value = serde_json::from_str(&cluster.exec(from, &script)?.ok()?)?;
    let bits = report.pointer("/end/sum_received/bits_per_second").and_then(|bits| bits.as_f64());
    Ok(bits.with_context(|| format!("iperf3 measured nothing: {report}"))? / 1e9)
}

/// Measures a client that connects to both targets in turn.
pub(crate) fn connections(
    cluster: &Cluster,
    from: &RunningTask,
    [a, b]: [Ipv4Addr; 2],
    seconds: u64,
) -> anyhow::Result<[Connections; 2]> {
    let script = format!("shoal-bench connect {seconds} {a}:{ACCEPT_PORT} {b}:{ACCEPT_PORT}");
    let output = cluster.exec(from, &script)?.ok()?;
    let (first, second) = output.split_once('\n').context("shoal-bench printed one line")?;
    Ok([Connections::parse(first)?, Connections::parse(second)?])
}

/// Builds an image with busybox, iperf3 and this program, and the libraries they need.
pub(crate) fn image() -> anyhow::Result<Vec<u8>> {
    let command = format!(
        "export PATH=$PATH:/usr/bin; trap 'exit 0' TERM; iperf3 -s -p {IPERF_PORT} & \
         shoal-bench accept {ACCEPT_PORT} & shoal-bench answer {ANSWER_PORT} 1 & \
         shoal-bench answer {TRANSFER_PORT} {TRANSFER_BYTES} & wait"
    );
    image_with(IMAGE, Path::new("/usr/bin/iperf3"), &command)
}

/// Builds an image with busybox, this program and another, and the libraries they need.
pub(crate) fn image_with(name: &str, other: &Path, command: &str) -> anyhow::Result<Vec<u8>> {
    let me = env::current_exe()?;
    let inside = format!("usr/bin/{}", other.file_name().unwrap_or_default().display());
    let mut files = vec![(inside, fs::read(other)?)];
    files.push(("usr/bin/shoal-bench".to_owned(), fs::read(&me)?));
    let mut libraries = libraries(other)?;
    libraries.extend(self::libraries(&me)?);
    libraries.sort();
    libraries.dedup();
    for library in libraries {
        let inside = library.to_string_lossy().trim_start_matches('/').to_owned();
        files.push((inside, fs::read(&library)?));
    }
    let files: Vec<(&str, &[u8], u32)> =
        files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice(), 0o755)).collect();
    busybox_archive(busybox()?, name, &["/bin/sh", "-c", command], &files)
        .context("the benchmark's image cannot be made")
}

/// Returns a program's shared libraries and its loader, as listed by ldd.
fn libraries(program: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let listing = Outcome::of(Command::new("ldd").arg(program))?.ok()?;
    let paths = listing.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(PathBuf::from).collect())
}
