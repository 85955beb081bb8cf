//! Takes one project through the control and both ways of deploying it.

use crate::{
    deployment::{Deployment, error_of},
    hosts::{Hosts, Side},
    model::Model,
    project::Project,
    reservations::{Key, Reservations},
    safety,
    stand_in::{POPULAR_PORTS, StandIns},
    verdict::{Class, Verdict},
    view::{Kind, View},
};
use anyhow::ensure;
use std::{thread, time::Duration};

/// The first deployment and the update.
const RELEASES: [u8; 2] = [1, 2];
/// The release that Compose's own commands deploy, restart, stop and start.
const RESTARTED: u8 = 3;
/// Names reach other nodes a moment after their tasks run, so a view in which they differ is taken
/// again after each of these pauses.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(8)];

struct Trial<'a> {
    hosts: &'a Hosts,
    reservations: &'a Reservations,
    project: &'a Project,
    job: u16,
}

pub(crate) fn run(
    hosts: &Hosts,
    reservations: &Reservations,
    project: &Project,
    job: u16,
) -> anyhow::Result<Verdict> {
    let trial = Trial { hosts, reservations, project, job };
    let control = safety::check_files(&project.root).and_then(|()| trial.on(Side::Compose, record));
    let control = match control {
        Ok(views) => views,
        Err(error) => return Ok(Verdict::new(Class::Skipped, format!("{error:#}"))),
    };
    let mut verdict = Verdict::default();
    for side in [Side::Node, Side::Outside] {
        let found =
            trial.on(side, |deployment, stand_ins| compare(deployment, stand_ins, &control));
        verdict.add(side.name(), found?);
    }
    Ok(verdict)
}

impl Trial<'_> {
    /// Puts the project on a side, acts on it, and removes it again.
    fn on<T>(
        &self,
        side: Side,
        act: impl FnOnce(&Deployment<'_>, &StandIns<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deployment = Deployment::new(self.hosts, self.project, side)?;
        let model = deployment.model()?;
        safety::check(&model)?;
        let _reservation = self.reservations.take(keys(&model, side));
        let stand_ins = StandIns { model: &model, job: self.job };
        let result = deployment.prepare(&model).and_then(|()| act(&deployment, &stand_ins));
        let removed = deployment.remove(&model);
        result.and_then(|value| removed.map(|()| value))
    }
}

/// Returns the control's view of each release, and then the one after the restarts.
fn record(deployment: &Deployment<'_>, stand_ins: &StandIns<'_>) -> anyhow::Result<Vec<View>> {
    let mut views = Vec::new();
    for release in RELEASES {
        deployment.set_release(stand_ins, release)?;
        let up = deployment.up()?;
        ensure!(up.status.success(), "Compose fails: {}", error_of(&up));
        let view = deployment.view(stand_ins)?;
        ensure!(!view.is_empty(), "Compose leaves no container running");
        views.push(view);
        deployment.edit(stand_ins.model)?;
    }
    deployment.set_release(stand_ins, RESTARTED)?;
    views.push(deployment.view_after_restarts(stand_ins)?);
    Ok(views)
}

fn compare(
    deployment: &Deployment<'_>,
    stand_ins: &StandIns<'_>,
    control: &[View],
) -> anyhow::Result<Verdict> {
    let mut verdict = Verdict::default();
    for (release, expected) in RELEASES.into_iter().zip(control) {
        let step = format!("release {release}");
        deployment.set_release(stand_ins, release)?;
        let dry_run = deployment.dry_run()?;
        let said = format!("{}{}", dry_run.stdout, dry_run.stderr);
        let up = deployment.up()?;
        if !dry_run.status.success() {
            let error = error_of(&dry_run);
            ensure!(!up.status.success(), "only the dry run fails: {error}");
            ensure!(dry_run.status.code() == Some(1), "the dry run crashes or hangs: {error}");
            verdict.add(&step, Verdict::new(Class::Explained, format!("rejected: {error}")));
            return Ok(verdict);
        }
        if !up.status.success() {
            verdict.add(&step, Verdict::of_failure(&error_of(&up), &said));
            return Ok(verdict);
        }
        let mut differences = deployment.view(stand_ins)?.differences(expected);
        for pause in PAUSES {
            if differences.iter().any(|one| matches!(one.fact.kind, Kind::Name | Kind::Replicas)) {
                thread::sleep(pause);
                differences = deployment.view(stand_ins)?.differences(expected);
            }
        }
        verdict.add(&step, Verdict::of_differences(&differences, &said));
        deployment.edit(stand_ins.model)?;
    }
    if deployment.side() == Side::Node {
        deployment.set_release(stand_ins, RESTARTED)?;
        let view = deployment.view_after_restarts(stand_ins)?;
        let mut differences = view.differences(&control[RELEASES.len()]);
        differences.retain(|one| one.fact.kind == Kind::Content);
        verdict.add("restarts", Verdict::of_differences(&differences, ""));
    }
    Ok(verdict)
}

/// What this deployment cannot share with another project.
fn keys(model: &Model, side: Side) -> Vec<Key> {
    let mut keys = Vec::from_iter(model.resources().map(|one| Key::Name(one.name.clone())));
    let data = model.binds().filter(|bind| safety::is_data(bind));
    keys.extend(data.map(|bind| Key::Path(bind.source.clone())));
    if model.networks.values().any(|network| !network.ipam.config.is_empty()) {
        keys.push(Key::Subnet);
    }
    for service in model.services.values() {
        let ports = service.ports.iter().map(|port| port.published.as_str());
        let kept = ports.filter(|port| !port.is_empty() && !POPULAR_PORTS.contains(port));
        keys.extend(kept.map(|port| Key::Port(port.to_owned())));
        if side == Side::Compose {
            keys.extend(service.container_name.clone().map(Key::Name));
        }
    }
    keys
}
