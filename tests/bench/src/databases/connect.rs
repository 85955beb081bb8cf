//! TCP connections through a plain VIP, on a node with this program and on one with an earlier one.

use crate::{
    report::{Aim, Row, median},
    servers::{IMAGE, connections, image},
};
use shoal_tests::{Cluster, RunningTask, patiently, shoal, wait_for};
use std::{net::Ipv4Addr, path::Path};

struct Side {
    cluster: Cluster,
    client: RunningTask,
    vip: Ipv4Addr,
}

impl Side {
    fn start(program: &Path, image: &[u8]) -> anyhow::Result<Side> {
        let cluster = Cluster::builder().nodes(1).without_daemons().start()?;
        cluster.node(0).start_daemon_of(program)?;
        cluster.form_swarm(1)?;
        cluster.load_image(image)?;
        let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
        docker(&["network", "create", "-d", "overlay", "bench"])?;
        for name in ["server", "client"] {
            docker(&["service", "create", "-d", "--network", "bench", "--name", name, IMAGE])?;
        }
        let client = cluster.wait_for_tasks("client", 1, patiently())?.remove(0);
        let vip = cluster.vip("server", "bench")?;
        let side = Side { cluster, client, vip };
        wait_for("the VIP to answer", patiently(), || side.rate())?;
        Ok(side)
    }

    fn rate(&self) -> anyhow::Result<f64> {
        connections(&self.cluster, &self.client, self.vip)
    }
}

pub(super) fn row(earlier: &Path, quick: bool) -> anyhow::Result<Row> {
    let image = image()?;
    let present = Side::start(&shoal()?, &image)?;
    let earlier = Side::start(earlier, &image)?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..if quick { 3 } else { 11 } {
        ours.push(present.rate()?);
        theirs.push(earlier.rate()?);
    }
    let peer = median(theirs)?;
    // The aim is no loss beyond the spread of the earlier program's runs.
    let least = peer.spread().map_or(1.0, |[slowest, _]| slowest / peer.value);
    let what = "connect() to a service without these labels / earlier program".to_owned();
    Ok(Row { what, unit: "1/s", ours: median(ours)?, aim: Aim::Ratio { peer, least } })
}
