//! The sides of a comparison: two nodes each, with a container for servers and one for clients.

use super::{BRIDGED_SERVER, bridged};
use crate::{congestion::use_cubic, earlier_program};
use anyhow::{Context as _, ensure};
use serde_json::json;
use shoal_tests::{Churn, Cluster, EchoServer, Ending, Paths, in_network_of, patiently, wait_for};
use std::{
    any::Any,
    ffi::OsStr,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// A lane opens some 300 ms after traffic has begun, and the other workers' sessions a little later.
const WARM_UP: Duration = Duration::from_secs(1);
/// Well below the 10 s without traffic after which a lane closes.
const STAYS_WARM: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Kind {
    /// Bridges and VXLAN without encryption
    Vxlan,
    /// Shoal without the lane
    Engine,
    /// Shoal with its defaults
    Default,
    /// The program in SHOAL_EARLIER, only in `nodes`
    Earlier,
    /// Shoal in a trusted subnet
    Trusted,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Vxlan => "plain VXLAN",
            Kind::Engine => "without the lane",
            Kind::Default => "encrypted",
            Kind::Earlier => "the earlier version",
            Kind::Trusted => "trusted subnet",
        }
    }
}

pub(super) struct Side {
    pub(super) kind: Kind,
    /// A process in the servers' container.
    pub(super) server: u32,
    /// From the clients' container to an [`EchoServer`] there.
    pub(super) path: Churn,
    last_used: Option<Instant>,
    _echo: Box<dyn Any>,
    pub(super) cluster: Cluster,
}

impl Side {
    pub(super) fn start(kind: Kind) -> anyhow::Result<Side> {
        let (cluster, server, path, echo) = if kind == Kind::Vxlan {
            let (hosts, [server, _, from]) = bridged()?;
            let path = Churn { from, to: (BRIDGED_SERVER, Paths::PORT).into() };
            (hosts, server, path, Box::new(EchoServer::start(server, Paths::PORT)?) as Box<dyn Any>)
        } else {
            let cluster = swarm(kind)?;
            let paths = Paths::on(&cluster)?;
            (cluster, paths.server, paths.two_nodes, Box::new(paths) as Box<dyn Any>)
        };
        [server, path.from].into_iter().try_for_each(use_cubic)?;
        let side = Side { kind, server, path, last_used: None, _echo: echo, cluster };
        if kind == Kind::Trusted {
            let update = ["swarm", "update", "--trusted-subnet", "192.0.2.0/24"];
            side.cluster.node(0).shoal(&update)?.ok()?;
        }
        Ok(side)
    }

    /// A program of this machine in the network namespace of a process. It ends with the side.
    pub(super) fn command(&self, pid: u32, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.cluster.client(0).command("nsenter");
        command.args(["--target", &pid.to_string(), "--net", "--"]).arg(program).env("LC_ALL", "C");
        command
    }

    /// Call it before each turn. After a pause it sends until packets take the side's own path.
    pub(super) fn warm_up(&mut self) -> anyhow::Result<()> {
        if self.last_used.is_none_or(|then| then.elapsed() > STAYS_WARM) {
            let (began, Churn { from, to }) = (Instant::now(), self.path);
            let connect = || anyhow::Ok(in_network_of(from, || Ending::Reset.connect(to))??);
            while began.elapsed() < WARM_UP && self.kind != Kind::Vxlan {
                connect()?;
                thread::sleep(Duration::from_millis(5));
            }
            if self.last_used.is_none() {
                wait_for(self.kind.name(), patiently(), || {
                    connect().and_then(|()| self.check_path())
                })?;
            }
        }
        self.last_used = Some(Instant::now());
        Ok(())
    }

    /// Fails if a node says that packets take another path than the side's name claims. Each node
    /// takes a second to answer.
    pub(super) fn check_path(&self) -> anyhow::Result<()> {
        let (field, value) = match self.kind {
            Kind::Default => ("Lane", json!("ready")),
            Kind::Trusted => ("Plain", json!(true)),
            _ => return Ok(()),
        };
        for node in self.cluster.nodes() {
            let body = node.api("GET", "/shoal/overlay", "")?.body;
            let report: serde_json::Value = serde_json::from_str(&body)?;
            ensure!(report["Peers"][0][field] == value, "{field} is not {value}: {body}");
        }
        Ok(())
    }
}

fn swarm(kind: Kind) -> anyhow::Result<Cluster> {
    let cluster = Cluster::builder().nodes(2).clients(2).without_daemons().start()?;
    for node in cluster.nodes() {
        if kind == Kind::Earlier {
            node.start_daemon_of(&earlier_program().context("that side needs --earlier")?)?;
        } else {
            node.start_daemon()?;
        }
        if kind == Kind::Engine {
            node.restart_daemon_with(&["--overlay-without-lane"])?;
        }
    }
    cluster.form_swarm(2)?;
    Ok(cluster)
}
