//! Gives the database a standby, and lets its host fail until that has taken over and an alert says so.

use crate::{
    clients::status,
    faults::power_loss::{switch_off, switch_on},
    history::{Event, Harm},
    plan::Dice,
    workload::remove_volumes,
    world::{PATIENCE, World, index, until},
};
use anyhow::Context as _;
use shoal_model::{Timestamp, standby::StandbyStatus};
use shoal_tests::{Inbox, wait_for};
use std::time::SystemTime;

pub(super) fn run(world: &World, dice: &mut Dice) -> anyhow::Result<()> {
    let (inbox, has_power) = (Inbox::start(&world.cluster())?, dice.pick(&[true, false]));
    let is_told = |fires: bool| {
        until("an alert", || Ok(inbox.course("volume-taken-over").ends_with("firing") == fires))
    };
    world.insist(&format!("alert add hook --delay 2s --webhook {}", inbox.url("hook")))?;
    world.insist(
        "service update -d --label-add shoal.standby=3s --label-add shoal.standby.takeover=3h db",
    )?;
    // A task from before an upgrade gets no lease until it is restarted, as the status advises.
    let is_old = || {
        let findings = status::findings(world, world.manager()).unwrap_or_default();
        findings.iter().any(|one| one.contains("started by an earlier version"))
    };
    if !pair(world, |one| one.state == "copying" && (one.leased || is_old()))?.leased {
        super::update_database::run(world, dice)?;
    }
    let first = pair(world, |one| one.state == "copying" && one.leased)?;
    let node = index(&first.node)?;
    dice.sleep(0.0..4.0);
    let host = world.claim(node);
    world.harming(&[Harm::Host(node)], || {
        if has_power { world.cluster().cut(node) } else { switch_off(world, node) }?;
        let done = pair(world, |one| {
            // Another fault may have suspended the lease just before. Then the task has to wait for its host.
            let waits = one.state == "writer-away" && one.copied.is_some() && !one.leased;
            one.id == first.id && (one.state == "taken-over" || waits)
        })?;
        if done.state != "taken-over" {
            world.history.note("there was no lease, and so no takeover".to_owned());
            return Ok(());
        }
        let age = Timestamp::from(SystemTime::now()).since(done.copied.context("no time")?);
        world
            .history
            .since(world.history.now().saturating_sub(age.as_millis() as u64), Event::Rewound);
        is_told(true)
    })?;
    world.harming(&[Harm::Host(node)], || {
        if has_power { world.cluster().heal(node) } else { switch_on(world, node) }
    })?;
    drop(host);
    world.insist(
        "service update -d --label-rm shoal.standby --label-rm shoal.standby.takeover db",
    )?;
    is_told(false)?;
    world.unless("alert rm hook", || Ok(world.get("/shoal/alerts")?["Receivers"][0].is_null()))?;
    remove_volumes(world, world.home()?, "rows.replaced")
}

fn pair(world: &World, is_meant: impl Fn(&StandbyStatus) -> bool) -> anyhow::Result<StandbyStatus> {
    wait_for("the standby", PATIENCE, || {
        let all: Vec<StandbyStatus> = serde_json::from_value(world.get("/shoal/standbys")?)?;
        all.iter().find(|one| is_meant(one)).cloned().with_context(|| format!("{all:?}"))
    })
}
