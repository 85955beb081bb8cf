//! What a standby costs a database, and how long a host's death is felt.

use crate::report::{Aim, Row, median, middle};
use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use shoal_model::standby::StandbyStatus;
use shoal_tests::{Cluster, Node, Postgres, patiently, wait_for, web_image};
use std::{
    env,
    fs::File,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

/// pgbench's scale for 1 GB, and a page of PostgreSQL.
const SCALE: u32 = 68;
const PAGE: u64 = 8_192;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Part {
    /// pgbench with and without a standby, and the pauses, on the disk of the temporary directory
    Cost,
    /// The pauses on XFS
    Reflinks,
    /// The bytes of a round
    Bytes,
    /// A host with the database and the addresses dies
    Death,
}

pub(crate) fn run(part: Option<Part>, quick: bool) -> anyhow::Result<Vec<Row>> {
    let root = PathBuf::from(env::var_os("SHOAL_POSTGRES").context("SHOAL_POSTGRES is not set")?);
    let (runs, scale) = if quick { (1, 2) } else { (5, SCALE) };
    let parts = Part::value_variants().iter().filter(|one| part.is_none_or(|part| part == **one));
    let rows = parts.map(|part| match part {
        Part::Cost => cost(&root, scale, runs),
        Part::Reflinks => reflinks(&root, scale, runs),
        Part::Bytes => bytes(scale, runs),
        Part::Death => death(&root, scale, runs),
    });
    Ok(rows.collect::<anyhow::Result<Vec<_>>>()?.into_iter().flatten().collect())
}

fn swarm(nodes: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::builder().nodes(nodes).clients(1).swarm().start()?;
    cluster.load_image(&web_image()?).map(|()| cluster)
}

fn sh(node: &Node, script: &str) -> anyhow::Result<String> {
    node.shell(script)?.ok()
}

/// Puts the volume on the first node, so that the database starts there.
fn database<'a>(cluster: &'a Cluster, root: &'a Path, scale: u32) -> anyhow::Result<Postgres<'a>> {
    sh(
        cluster.node(0),
        "shoal volume create rows; until shoal volume ls --cluster | grep rows; do sleep 0.1; done",
    )?;
    let postgres = Postgres::new(cluster, root)?;
    postgres.create("").and_then(|()| postgres.fill(scale)).map(|()| postgres)
}

/// A limit would cut a long pause short, and so hide it.
fn label(node: &Node, interval: &str) -> anyhow::Result<StandbyStatus> {
    sh(
        node,
        &format!(
            "shoal service update -d --label-add shoal.standby={interval} --label-add shoal.standby.pause=1m db"
        ),
    )?;
    node.next_round()
}

fn longest(pauses: Vec<f64>, disk: &str, aim: f64) -> anyhow::Result<Row> {
    let what = format!("the longest pause of {} rounds under pgbench, on {disk}", pauses.len());
    let mut ours = median(pauses.clone())?;
    ours.value = pauses.into_iter().fold(0.0, f64::max);
    Ok(Row { what, unit: "s", ours, aim: Aim::AtMost(aim) })
}

/// Each minute with a standby has one whole round, with the writes of a minute. Rounds come every other
/// minute, and the minutes between them have neither a round nor the writes: they belong to a second
/// database without a standby.
fn cost(root: &Path, scale: u32, runs: usize) -> anyhow::Result<Vec<Row>> {
    let clusters = [swarm(2)?, swarm(2)?];
    let [with, without] =
        [database(&clusters[0], root, scale)?, database(&clusters[1], root, scale)?];
    let (node, mut rates, mut pauses) = (clusters[0].node(0), Vec::new(), Vec::new());
    let began = Instant::now();
    let mut last = label(node, "2m")?;
    // So each round begins in the middle of its minute.
    with.rate(30)?;
    sleep(Duration::from_secs(90).saturating_sub(began.elapsed()));
    for _ in 0..runs {
        let ours = with.rate(60)?;
        let round = node.standbys()?.pop().context("no pair")?;
        ensure!(round.copied > last.copied, "the minute has had no whole round: {round:?}");
        rates.push([ours, without.rate(60)?]);
        eprintln!(
            "{:?} transactions a second; a round of {} MB paused for {:.2} s",
            rates.last(),
            round.bytes / 1_000_000,
            round.pause
        );
        pauses.push(round.pause);
        last = round;
    }
    let [ours, peer] = middle(rates)?;
    let what = "pgbench with a round each minute / no standby".to_owned();
    let rate = Row { what, unit: "1/s", ours, aim: Aim::Ratio { peer, least: 0.85 } };
    Ok(vec![rate, longest(pauses, &sh(node, "findmnt -no FSTYPE -T . | tail -1")?, 2.0)?])
}

fn reflinks(root: &Path, scale: u32, runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = swarm(2)?;
    let node = cluster.node(0);
    sh(
        node,
        "truncate -s 8G disk; /sbin/mkfs.xfs -q disk; mount -o loop disk volumes
              /sbin/losetup --direct-io=on $(findmnt -no SOURCE volumes)",
    )?;
    let postgres = database(&cluster, root, scale)?;
    let mut last = label(node, "1m")?.copied;
    let mut pauses = Vec::new();
    while pauses.len() < runs {
        postgres.rate(20)?;
        let round = node.standbys()?.pop().context("no pair")?;
        ensure!(round.error.is_empty(), "{round:?}");
        pauses.extend((std::mem::replace(&mut last, round.copied) != last).then_some(round.pause));
        eprintln!("pauses: {pauses:.3?}");
    }
    Ok(vec![longest(pauses, "XFS", 0.3)?])
}

/// Counts all that the standby's link receives.
fn bytes(scale: u32, runs: usize) -> anyhow::Result<Vec<Row>> {
    let (cluster, pages) = (swarm(2)?, u64::from(scale) * 1_800);
    let node = cluster.node(0);
    sh(
        node,
        &format!(
            "shoal volume create rows; head -c {} /dev/urandom >volumes/rows/_data/table
         shoal service create -d --name db --mount src=rows,dst=/data shoal-web:1",
            pages * PAGE
        ),
    )?;
    label(node, "3s")?;
    let table =
        File::options().write(true).open(node.data_root().join("volumes/rows/_data/table"))?;
    let received = || {
        anyhow::Ok(sh(cluster.node(1), "awk '/eth0:/ { print $2 }' /proc/net/dev")?.parse::<f64>()?)
    };
    let run = |run: usize| {
        let before = received()?;
        for hundred in 0..pages / 100 {
            table.write_all_at(&[run as u8; PAGE as usize], (hundred * 100 + run as u64) * PAGE)?;
        }
        node.next_round()?;
        Ok([received()? - before, (pages / 100 * PAGE) as f64].map(|bytes| bytes / 1e6))
    };
    let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
    let what = "a round after 1 % of the pages has changed: sent / changed".to_owned();
    Ok(vec![Row { what, unit: "MB", ours, aim: Aim::RatioAtMost { peer, most: 2.0 } }])
}

/// Asks every 0.1 s until a task answers.
fn served(cluster: &Cluster, site: SocketAddr) -> anyhow::Result<()> {
    let (began, limit) = (Instant::now(), Duration::from_millis(100));
    let ask = || {
        let mut stream = TcpStream::connect_timeout(&site, limit)?;
        stream.set_read_timeout(Some(limit * 5))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").and_then(|()| stream.read_exact(&mut [0]))
    };
    while let Err(error) = cluster.client(0).in_network(ask)? {
        ensure!(began.elapsed() < patiently(), "{site}: {error}");
        sleep(limit / 10);
    }
    Ok(())
}

/// All three nodes are managers, and the first one to die is the leader.
fn death(root: &Path, scale: u32, runs: usize) -> anyhow::Result<Vec<Row>> {
    let (mut cluster, mut times) = (swarm(3)?, Vec::new());
    let sites: [SocketAddr; 2] = ["192.0.2.100:8080".parse()?, "[2001:db8:0:1::100]:8080".parse()?];
    database(&cluster, root, scale)?.number("checkpoint; select 1")?;
    sh(cluster.node(0), "shoal node promote node2 node3; shoal service create -d --mode global -p 8080:80 shoal-web:1
         shoal service update -d --label-add shoal.standby=10s --label-add shoal.standby.takeover=5m db")?;
    for run in 0..runs {
        Postgres::new(&cluster, root)?.rate(10)?;
        let host = cluster.node(0).next_round()?.node;
        let (victim, [four, six]) = (cluster.index_of(&host)?, sites.map(|site| site.ip()));
        sh(cluster.node(0), &format!(
            "shoal node update --label-add run{run}=1 {host}
             for a in {four} {six}; do shoal address create --node-label run{run} $a; shoal address create $a; done"
        ))?;
        wait_for("the handover", patiently(), || {
            ensure!(
                cluster.holders(four)? == [victim] && cluster.holders(six)? == [victim],
                "another node has them"
            );
            Ok(())
        })?;
        sites.iter().try_for_each(|site| served(&cluster, *site))?;
        let began = Instant::now();
        cluster.kill_host(victim)?;
        sites.iter().try_for_each(|site| served(&cluster, *site))?;
        let address = began.elapsed().as_secs_f64();
        Postgres::new(&cluster, root)?.through((victim + 1) % 3).number("select 1")?;
        times.push([began.elapsed().as_secs_f64(), address]);
        eprintln!("{host}: {:.1?} s", times.last());
        cluster.reboot(&[victim])?;
        wait_for("the node", patiently(), || cluster.wait_until_ready(3))?;
    }
    let [database, address] = middle(times)?;
    let row = |what: &str, ours, aim| Row {
        what: what.to_owned(),
        unit: "s",
        ours,
        aim: Aim::AtMost(aim),
    };
    Ok(vec![
        row("host killed, until the database answers on the standby", database, 60.0),
        row("holder killed, until a client is served by IPv4 and IPv6", address, 5.0),
    ])
}
