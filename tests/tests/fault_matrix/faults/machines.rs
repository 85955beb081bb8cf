//! A whole machine stands still or is lost.

use super::{
    ALL_OF_NODE_2, Cause, Fault,
    helpers::{DAEMON, NET, PROXIES, SUPERVISOR},
};
use crate::{
    judge::NoWay,
    lab::Shape,
    processes::{Processes, set_containers_frozen},
    trial::Trial,
};
use anyhow::ensure;
use rustix::process::Signal;
use shoal_tests::probes::Kind;
use std::{thread, time::Duration};

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "vm-paused",
        what: "The machine is paused for 60 s",
        cause: Cause::Required("node-down"),
        no_way: ALL_OF_NODE_2,
        must_be_felt: true,
        inject: paused,
        ..Fault::USUAL
    },
    Fault {
        name: "leader-lost",
        what: "The leader of three managers loses its daemon and its network during an update",
        shape: Shape::Managers,
        cause: Cause::Required("node-down|manager-unreachable"),
        no_way: &[NoWay::AllAt(1), NoWay::At(Kind::Long, 3)],
        must_be_felt: true,
        manager: 3,
        inject: leader_lost,
    },
];

fn paused(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let node = trial.victim();
    let processes = Processes::of(node, &[NET, PROXIES, SUPERVISOR, DAEMON, "shim"])?;
    trial.begin();
    // The kernel of a paused machine is silent too.
    trial.switch().drop(&["iifname node2", "oifname node2"])?;
    processes.signal(Signal::STOP)?;
    set_containers_frozen(node, true)?;
    trial.hold_for(Duration::from_secs(60));
    trial.switch().pass()?;
    set_containers_frozen(node, false)?;
    processes.resume()
}

fn leader_lost(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    let lab = trial.lab;
    let leads = lab.shoal(1, "node inspect -f {{.ManagerStatus.Leader}} node1")?;
    ensure!(leads == "true", "node 1 does not lead");
    lab.update("--update-delay 2s")?;
    thread::sleep(Duration::from_secs(2));
    ensure!(lab.check_updated(1).is_err(), "the update is over before the fault");
    trial.begin();
    trial.switch().drop(&["iifname node1", "oifname node1"])?;
    lab.node(1).kill_daemon()?;
    trial.hold();
    lab.start_daemon(1)?;
    trial.switch().pass()?;
    trial.end();
    trial.expect_updated(3);
    Ok(())
}
