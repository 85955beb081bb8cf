//! Shows and prepares what the plan has decided about a stack's data.
mod files;

pub(super) use files::LocalFiles;

use super::{
    deployment::Deployment,
    output::{DataRow, merged},
};
use crate::{client::Client, error::CliResult};
use futures_util::future::try_join_all;
use shoal_bind_mounts::{Plan, PlannedMount, Survey, Weight};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn explain(deployment: &Deployment<'_>, plan: &Plan) {
    let Deployment { flags, output, .. } = deployment;
    let mut actions = Vec::new();
    for note in &plan.notes {
        match note.weight {
            Weight::Warning => output.warn(&note.text),
            _ if flags.dry_run => output.step(&note.text),
            Weight::Action if !flags.quiet => actions.push(&note.text),
            Weight::Action | Weight::Detail => {}
        }
    }
    merged(actions.into_iter()).iter().for_each(|line| output.step(line));
}

/// Creates and records the host paths. Running tasks do not notice that.
pub(super) async fn keep_paths(client: &Client, plan: &Plan) -> CliResult<()> {
    try_join_all(plan.paths.iter().map(|path| client.post("/shoal/binds/keep", path)))
        .await
        .map(drop)
}

/// One row for each piece of data.
pub(super) fn rows(plan: &Plan, survey: &Survey) -> Vec<DataRow> {
    let mut by_data: BTreeMap<_, Vec<&PlannedMount>> = BTreeMap::new();
    for mount in &plan.mounts {
        by_data.entry(&mount.record.data).or_default().push(mount);
    }
    let rows = by_data.into_iter().map(|(data, mounts)| {
        let services = BTreeSet::from_iter(mounts.iter().map(|mount| &mount.record.service));
        let nodes = BTreeSet::from_iter(mounts.iter().flat_map(|mount| &mount.record.nodes));
        let nodes = nodes.into_iter().filter_map(|id| survey.nodes.get(id));
        DataRow {
            name: data.to_string(),
            services: services.into_iter().cloned().collect(),
            nodes: nodes.map(|node| node.hostname.clone()).collect(),
            is_new: mounts.iter().all(|mount| mount.is_new),
        }
    });
    let anonymous = plan.new_anonymous.iter().flat_map(|(service, targets)| {
        targets.iter().map(move |target| DataRow {
            name: format!("anonymous volume at {target}"),
            services: [service.clone()].into(),
            nodes: Default::default(),
            is_new: true,
        })
    });
    rows.chain(anonymous).collect()
}
