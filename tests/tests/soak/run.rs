//! The course of a run.

use crate::{
    Options, actions, checks, clients,
    history::{Event, Harm},
    inventory,
    plan::{Dice, Plan, Round, Step},
    plants,
    report::Report,
    settle::settle,
    workload,
    world::{NODES, World},
};
use anyhow::{Context as _, ensure};
use shoal_tests::{patiently, shoal, wait_for};
use std::{
    collections::BTreeMap, env, path::PathBuf, sync::atomic::Ordering, thread, time::Instant,
};

/// Ends the clients, also after a panic.
struct Over<'a>(&'a World);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let (mut plan, plants) = (Plan::new(options)?, plants::named(&options.plant)?);
    let world = World::start(env::var_os("SHOAL_EARLIER").map(PathBuf::from))?;
    let mut report = Report::begin(&world, options)?;
    workload::form(&world)?;
    let before = wait_for("an inventory", patiently(), || inventory::take(&world))?;
    world.history.add(Event::Inventory(before.clone()));
    world.harming(&[Harm::Any], || workload::deploy(&world))?;
    let served = thread::scope(|scope| {
        let _over = Over(&world);
        clients::start(scope, &world);
        settle(&world)?;
        upgrade_all(&world)?;
        workload::float(&world)?;
        workload::fetch(&world)?;
        crate::ledger::deploy(&world)?;
        workload::follow_primary(&world)?;
        // So even a short run has both kinds of paths.
        actions::trust::set(&world, actions::trust::MOST_NODES)?;
        let start = Instant::now();
        while start.elapsed() < options.duration {
            play(&world, plan.round())?;
            settle(&world)?;
            report.progress(&world)?;
        }
        plants.iter().try_for_each(|(check, plant)| {
            world.history.note(format!("a planted fault for the check {check}"));
            plant(&world)?;
            report.progress(&world)
        })
    });
    if let Err(error) = served.and_then(|()| clear(&world, &before)) {
        world.history.add(Event::Stuck(format!("{error:#}")));
    }
    let verdict = report.end(&world, &Vec::from_iter(plants.iter().map(|plant| plant.0)));
    let left = world.cluster.into_inner().remove().0;
    ensure!(left.is_empty(), "not removed: {left:?}");
    verdict
}

/// Upgrades a cluster of an earlier release. Faults come later, since they would find that release's errors.
fn upgrade_all(world: &World) -> anyhow::Result<()> {
    let program = shoal()?;
    if std::mem::replace(&mut *world.client.lock(), program.clone()) == program {
        return Ok(());
    }
    for node in 0..NODES {
        let begin = world.history.now();
        actions::upgrade::install(world, node, &program)?;
        world.history.since(begin, Event::Action("upgrade-release"));
        settle(world)?;
    }
    Ok(())
}

fn play(world: &World, round: Round) -> anyhow::Result<()> {
    let Round { actions, faults } = round;
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (step, mut dice) in faults {
            threads.push(scope.spawn(move || {
                dice.sleep(0.0..5.0);
                take(world, step, dice, Event::Fault(step.0))
            }));
        }
        let acted = actions.into_iter().try_for_each(|(step, mut dice)| {
            dice.sleep(0.0..2.0);
            take(world, step, dice, Event::Action(step.0))
        });
        for thread in threads {
            thread.join().ok().context("a fault has panicked")??;
        }
        acted
    })
}

fn take(world: &World, (name, act): Step, mut dice: Dice, event: Event) -> anyhow::Result<()> {
    let begin = world.history.now();
    world.history.note(format!("{name} begins"));
    let result = act(world, &mut dice).context(name);
    world.history.since(begin, event);
    world.history.note(format!("{name} ends"));
    result
}

/// Removes the services, and gives the nodes time to return to what they had before.
fn clear(world: &World, before: &BTreeMap<String, u64>) -> anyhow::Result<()> {
    workload::remove(world)?;
    let clean = wait_for("clean nodes", patiently(), || {
        let after = inventory::take(world)?;
        ensure!(checks::leftovers::surplus(before, &after).is_empty(), "something is left");
        Ok(after)
    });
    world.history.add(Event::Inventory(clean.or_else(|_| inventory::take(world))?));
    Ok(())
}
