//! Paths between containers through NAT and relays. Each run has a new cluster of real daemons.

use crate::{
    report::{Aim, Row, median},
    traffic::{Turn, in_turn},
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    Access::{self, Forwarded, Nat, Public, RandomNat},
    RunningTask, Sites, WEB_IMAGE, in_network_of, patiently, wait_for, watch, web_image,
};
use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// Three managers, so that a relay can die, and three pairs of workers.
const SITES: [Access; 9] =
    [Public, Public, Public, Forwarded, Forwarded, RandomNat, RandomNat, Nat, Nat];
const FORWARDED: Pair = Pair { client: 3, server: 4 };
const RELAYED: Pair = Pair { client: 5, server: 6 };
/// Its server is the node that joins last.
const PUNCHED: Pair = Pair { client: 7, server: 8 };

/// The pairs send in turns of this length, so that other load on the machine affects all.
const BULK_TURN: Duration = Duration::from_millis(250);
const BULK_TURNS_PER_SECOND: u64 = 4;
const BULK_WRITE_BYTES: usize = 128 << 10;

/// The first connection is retried at this interval, because TCP's own takes a second.
const CONNECT_ATTEMPT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Pair {
    client: usize,
    server: usize,
}

/// Rates are in Gbit/s or requests a second, and times in seconds.
#[derive(Default)]
struct Run {
    forwarded_gigabits: f64,
    punched_gigabits: f64,
    relayed_gigabits: f64,
    forwarded_requests: f64,
    punched_requests: f64,
    until_answered: f64,
    until_direct: f64,
    after_new_address: f64,
    after_dead_relay: f64,
}

pub(super) fn rows(runs: usize, seconds: u64) -> anyhow::Result<Vec<Row>> {
    let runs = (0..runs).map(|_| measure(seconds)).collect::<anyhow::Result<Vec<_>>>()?;
    let of = |figure: fn(&Run) -> f64| median(runs.iter().map(figure).collect());
    let ratio = |what: &str, unit, ours, peer, least| Row {
        what: what.to_owned(),
        unit,
        ours,
        aim: Aim::Ratio { peer, least },
    };
    let time = |what: &str, ours, most| Row {
        what: what.to_owned(),
        unit: "s",
        ours,
        aim: Aim::AtMost(most),
    };
    Ok(vec![
        ratio(
            "TCP through two NATs, against forwarded ports",
            "Gbit/s",
            of(|run| run.punched_gigabits)?,
            of(|run| run.forwarded_gigabits)?,
            0.95,
        ),
        ratio(
            "requests through two NATs, against forwarded ports",
            "1/s",
            of(|run| run.punched_requests)?,
            of(|run| run.forwarded_requests)?,
            0.95,
        ),
        ratio(
            "TCP through a relay, against a direct path",
            "Gbit/s",
            of(|run| run.relayed_gigabits)?,
            of(|run| run.punched_gigabits)?,
            0.5,
        ),
        time("from a join until a new task answers", of(|run| run.until_answered)?, 1.0),
        time("from a join until the path is direct", of(|run| run.until_direct)?, 5.0),
        time(
            "a connection's pause when a router changes its address",
            of(|run| run.after_new_address)?,
            3.0,
        ),
        time("a connection's pause when its relay dies", of(|run| run.after_dead_relay)?, 3.0),
    ])
}

fn measure(seconds: u64) -> anyhow::Result<Run> {
    let sites = start_without_last_node()?;
    let mut run = Run::default();
    sites.join(PUNCHED.server)?;
    let joined = Instant::now();
    let mut tasks = sites.wait_for_tasks("web", SITES.len(), patiently())?;
    tasks.sort_by_key(|task| task.node);
    let open = |pair| Connection::open(&sites, &tasks, pair);
    let mut punched = open(PUNCHED)?;
    punched.request()?;
    run.until_answered = joined.elapsed().as_secs_f64();
    wait_for_path(&sites, PUNCHED, "direct")?;
    run.until_direct = joined.elapsed().as_secs_f64();

    let mut forwarded = open(FORWARDED)?;
    let mut relayed = open(RELAYED)?;
    wait_for_path(&sites, FORWARDED, "direct")?;
    wait_for_path(&sites, RELAYED, "relayed")?;
    let both = [&mut forwarded, &mut punched];
    let rates = in_turn(seconds, both.len(), Turn::of(100), |index| both[index].request())?;
    run.forwarded_requests = rates[0];
    run.punched_requests = rates[1];
    let turns = seconds * BULK_TURNS_PER_SECOND;
    for _ in 0..turns {
        run.forwarded_gigabits += open(FORWARDED)?.gigabits()? / turns as f64;
        run.punched_gigabits += open(PUNCHED)?.gigabits()? / turns as f64;
        run.relayed_gigabits += open(RELAYED)?.gigabits()? / turns as f64;
    }

    run.after_new_address = punched.pause_after(|| sites.reconnect_router(PUNCHED.server, 99))?;
    run.after_dead_relay = relayed.pause_after(|| {
        let path = sites.path(RELAYED.client, RELAYED.server)?;
        let relay = sites.nodes().iter().find(|node| path["Relay"] == node.name());
        let relay = relay.with_context(|| format!("no relay in {path}"))?;
        relay.run(&["ip", "link", "set", "eth0", "down"])?.ok().map(drop)
    })?;
    Ok(run)
}

fn start_without_last_node() -> anyhow::Result<Sites> {
    let sites = Sites::start(&SITES)?;
    sites.load_image(&web_image()?)?;
    sites.form(SITES.len() - 1)?;
    let script = format!(
        "shoal node promote node2 node3; shoal network create -d overlay app
         shoal service create -d --name web --mode global --network app {WEB_IMAGE}"
    );
    sites.node(0).shell(&script)?.ok()?;
    for manager in [1, 2] {
        wait_for("a promotion", patiently(), || sites.node(manager).shoal(&["node", "ls"])?.ok())?;
    }
    sites.wait_for_tasks("web", SITES.len() - 1, patiently())?;
    Ok(sites)
}

fn wait_for_path(sites: &Sites, pair: Pair, kind: &str) -> anyhow::Result<()> {
    watch(&format!("a {kind} path"), patiently(), || {
        let path = sites.path(pair.client, pair.server)?;
        ensure!(path["Path"] == kind, "{path}");
        Ok(())
    })
}

/// Both ends of a TCP connection between two containers.
struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn open(sites: &Sites, tasks: &[RunningTask], pair: Pair) -> anyhow::Result<Connection> {
        let ip = tasks[pair.server].address_on(&sites.network_id("app")?)?;
        watch("a connection", patiently(), || {
            let listener = in_network_of(tasks[pair.server].pid, || TcpListener::bind((ip, 0)))??;
            let connect = || TcpStream::connect_timeout(&listener.local_addr()?, CONNECT_ATTEMPT);
            let client = in_network_of(tasks[pair.client].pid, connect)??;
            let (server, _) = listener.accept()?;
            for end in [&client, &server] {
                end.set_nodelay(true)?;
                end.set_read_timeout(Some(patiently()))?;
                end.set_write_timeout(Some(patiently()))?;
            }
            Ok(Connection { client, server })
        })
    }

    fn request(&mut self) -> anyhow::Result<()> {
        self.client.write_all(&[1])?;
        self.server.read_exact(&mut [0])?;
        self.server.write_all(&[1])?;
        Ok(self.client.read_exact(&mut [0])?)
    }

    /// Seconds that the first request after a fault takes, with TCP's retransmission delays.
    fn pause_after(&mut self, fault: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
        self.request()?;
        fault()?;
        let began = Instant::now();
        self.request().context("the connection did not survive")?;
        Ok(began.elapsed().as_secs_f64())
    }

    fn gigabits(self) -> anyhow::Result<f64> {
        let Connection { mut client, server } = self;
        let began = Instant::now();
        let sender = thread::spawn(move || {
            let block = vec![0; BULK_WRITE_BYTES];
            while began.elapsed() < BULK_TURN {
                client.write_all(&block)?;
            }
            client.shutdown(Shutdown::Write)
        });
        let mut server = io::BufReader::with_capacity(BULK_WRITE_BYTES, server);
        let bytes = io::copy(&mut server, &mut io::sink())?;
        sender.join().expect("the sender does not panic")?;
        Ok(bytes as f64 * 8e-9 / began.elapsed().as_secs_f64())
    }
}
