//! Requests, connections and bytes between two nodes.

use super::{
    comparison::{Client, Least, Turn, Workload},
    gigabits, iperf,
    sides::{Kind, Side},
};
use shoal_tests::{Churn, Ending, in_network_of, patiently, start_logging, wait_for};
use std::{
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

const TURNS: usize = 4;
const TURN: Duration = Duration::from_millis(60);
const BULK_TURN_SECONDS: f64 = 0.25;

pub(super) fn workloads() -> Vec<Workload> {
    let workload = |name: &str, is_short: bool, client: Client| {
        let mut aims = vec![(Kind::Earlier, Least::WithinSpread)];
        if is_short {
            aims.push((Kind::Vxlan, Least::Ratio(0.8)));
        }
        Workload {
            name: name.to_owned(),
            units: ["1/s", "µs"],
            serve: |_| Ok(()),
            client,
            needs_rate: false,
            turns: TURNS,
            aims,
        }
    };
    let mut all = Vec::from([1, 300, 1_300, 4_000].map(|size: usize| {
        workload(
            &format!("requests-{size}"),
            size <= 300,
            Box::new(move |side, _| requests(side, size)),
        )
    }));
    all.push(workload("connections", true, Box::new(|side, _| connections(side.path))));
    all.push(Workload {
        units: ["Gbit/s", "µs/Gbit"],
        serve: serve_iperf,
        needs_rate: true,
        aims: vec![(Kind::Earlier, Least::Ratio(1.0 - crate::TOLERATED_LOSS))],
        ..workload("bytes", false, Box::new(bytes))
    });
    all
}

fn one_after_another(mut call: impl FnMut() -> io::Result<()>) -> anyhow::Result<Turn> {
    let (began, mut spent, mut times) = (Instant::now(), Duration::ZERO, Vec::new());
    while spent < TURN {
        call()?;
        let before = std::mem::replace(&mut spent, began.elapsed());
        times.push((spent - before).as_secs_f64() * 1e6);
    }
    let rate = times.len() as f64 / spent.as_secs_f64();
    Ok(Turn::of_times(times, rate))
}

/// Requests and their answers have `size` bytes each.
fn requests(side: &Side, size: usize) -> anyhow::Result<Turn> {
    let Churn { from, to } = side.path;
    let listener = in_network_of(side.server, || TcpListener::bind((to.ip(), 0)))??;
    let mut client = in_network_of(from, || TcpStream::connect(listener.local_addr()?))??;
    let (mut server, _) = listener.accept()?;
    for stream in [&client, &server] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patiently()))?;
    }
    let (mut request, mut answer) = (vec![0; size], vec![0; size]);
    // The thread ends with the connection.
    thread::spawn(move || {
        while server.read_exact(&mut answer).and_then(|()| server.write_all(&answer)).is_ok() {}
    });
    one_after_another(|| client.write_all(&request).and_then(|()| client.read_exact(&mut request)))
}

fn connections(path: Churn) -> anyhow::Result<Turn> {
    in_network_of(path.from, || one_after_another(|| Ending::Reset.connect(path.to)))?
}

fn serve_iperf(side: &Side) -> anyhow::Result<()> {
    let log = side.cluster.directory().join("iperf.log");
    start_logging(iperf(side.cluster.client(0), side.server).arg("-s"), &log)
}

fn bytes(side: &Side, expected: Option<f64>) -> anyhow::Result<Turn> {
    // Less would stay in the sockets' buffers.
    let count = (expected.unwrap_or(0.0) * BULK_TURN_SECONDS).max(0.5);
    let limit = format!("-n{:.0}", count * 1e9 / 8.0);
    // The server does not listen for a moment after its start, and after each client.
    let rate =
        wait_for("iperf3", patiently(), || gigabits(side.cluster.client(0), side.path, &limit))?;
    Ok(Turn { count, rate, p99_micros: None })
}
