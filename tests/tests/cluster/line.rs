//! A worker behind an internet line.

use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, Line, WEB_IMAGE, metric_sum, patiently, wait_for, web_image};
use std::{
    io::{self, Read as _},
    net::{Shutdown, TcpStream},
    thread,
    time::Duration,
};

const MANAGER: usize = 0;
const WORKER: usize = 1;
const PORT: u16 = 8_081;
const LINE: Line = Line {
    up: 8.0,
    down: 50.0,
    round_trip: Duration::from_millis(40),
    buffer: Duration::from_secs(1),
    loss: 0.0,
    swing: None,
};
const BYTES_PER_SECOND: f64 = LINE.up * 1e6 / 8.0;

#[test]
fn a_full_line_is_shaped_and_its_rate_and_delay_are_shown() {
    let cluster = Cluster::builder().nodes(2).clients(1).start().unwrap();
    let _line = cluster.line(WORKER, LINE).unwrap();
    cluster.form_swarm(2).unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let manager = cluster.node(MANAGER);
    let worker = cluster.node(WORKER);
    let create = format!(
        "shoal service create -d --name zeros --constraint node.role==worker -p {PORT}:81 \
         {WEB_IMAGE} nc -ll -p 81 -e cat /dev/zero"
    );
    manager.shell(&create).unwrap().ok().unwrap();
    cluster.wait_for_tasks("zeros", 1, patiently()).unwrap();
    let address = (manager.addr(), PORT);
    let connect = || -> anyhow::Result<TcpStream> {
        let mut stream = cluster.client(0).in_network(|| TcpStream::connect(address))??;
        stream.read_exact(&mut [0])?;
        Ok(stream)
    };
    let downloads = [(); 4].map(|()| wait_for("a download", patiently(), connect).unwrap());

    let is_shown = || -> anyhow::Result<()> {
        let metrics = worker.metrics()?;
        let metric = |name| metric_sum(&metrics, name, &[("peer", manager.name())]);
        let rate = metric("shoal_overlay_path_rate_bytes_per_second")?;
        ensure!((0.8..1.2).contains(&(rate / BYTES_PER_SECOND)), "{rate} bytes per second");
        let round_trip = metric("shoal_overlay_loaded_round_trip_seconds")?;
        ensure!(round_trip >= LINE.round_trip.as_secs_f64(), "{round_trip} s");
        let report = manager.shoal(&["overlay", "check", "--all"])?.ok()?;
        let start = format!("{} to {}: about ", worker.name(), manager.name());
        let line = report.lines().find(|line| line.starts_with(&start)).context(report.clone())?;
        ensure!(line.ends_with("ms under load, shaped"), "{line}");
        Ok(())
    };
    let shown = thread::scope(|scope| {
        for mut download in &downloads {
            scope.spawn(move || io::copy(&mut download, &mut io::sink()));
        }
        let shown = wait_for("the rate and the delay", patiently(), is_shown);
        for download in &downloads {
            // It fails only if the download has ended already.
            download.shutdown(Shutdown::Both).ok();
        }
        shown
    });
    shown.unwrap();
}
