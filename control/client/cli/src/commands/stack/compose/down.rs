//! `compose down` and `compose rm`. As in Compose, services of inactive profiles and orphans stay.
use super::{
    Target, is_run,
    life::{end_tasks, last_first, stop_before_removal},
    volumes::Doomed,
};
use crate::{
    args::{ComposeDown, ComposeRemove},
    client::Client,
    commands::{
        confirmed,
        stack::{Lease, label, labelled, remove_objects},
    },
    error::{CliError, CliResult},
};
use shoal_labels::STOPPED;
use shoal_model::stacks::Outcome;
use shoal_stack_plan::{LiveService, Spec as _};

pub(super) async fn run(target: &Target<'_>, args: &ComposeDown) -> CliResult<()> {
    let lease = Lease::acquire(target.client, &target.name, &target.output).await?;
    let result = remove(target, lease.client(), args).await;
    result.and(lease.finish(Outcome::Succeeded).await)
}

pub(super) async fn remove_stopped(target: &Target<'_>, args: &ComposeRemove) -> CliResult<()> {
    let deployed = target.deployed().await?;
    let keys = target.order(&args.services, &deployed)?.into_iter().map(|(key, _)| key);
    let services = Vec::from_iter(keys.filter(|key| {
        let service = deployed.get(&target.full_name(key));
        service.is_some_and(|service| args.stop || service.spec.label(STOPPED).is_some())
    }));
    if services.is_empty() {
        eprintln!("No stopped services");
        return Ok(());
    }
    if !args.force && !confirmed(&format!("Going to remove {}. Are you sure?", services.join(", ")))
    {
        return Err(CliError::Silent(1));
    }
    run(target, &ComposeDown { services, volumes: false, remove_orphans: false, timeout: None })
        .await
}

async fn remove(target: &Target<'_>, client: &Client, args: &ComposeDown) -> CliResult<()> {
    let mut staying = target.deployed().await?;
    let order = target.order(&args.services, &staying)?;
    let is_orphan = |service: &LiveService| {
        target.project.as_ref().is_some_and(|project| !project.has(target.key_of(service)))
    };
    let first = staying.extract_if(.., |_, service| {
        let is_named = args.services.iter().any(|key| key == target.key_of(service));
        is_run(service) && (is_named || args.services.is_empty())
            || args.remove_orphans && is_orphan(service)
    });
    let mut groups = vec![Vec::from_iter(first.map(|(_, service)| service))];
    for keys in last_first(order) {
        groups.push(keys.iter().filter_map(|key| staying.remove(&target.full_name(key))).collect());
    }
    let removed = Vec::from_iter(groups.iter().flatten());
    let doomed = if args.volumes {
        Some(Doomed::of(target, &removed, args.services.is_empty()).await?)
    } else {
        None
    };
    let delete = async |service: &LiveService| {
        target.output.step(format!("Removing service {}", service.spec.name()));
        match client.delete(&format!("/services/{}", service.id)).await {
            // A run has ended meanwhile.
            Err(error) if error.is_not_found() => Ok(()),
            deleted => deleted.map(drop),
        }
    };
    for group in &groups {
        stop_before_removal(client, &Vec::from_iter(group), args.timeout).await?;
        end_tasks(client, &Vec::from_iter(group), None, &delete).await?;
    }
    if staying.is_empty() {
        remove_objects(client, &target.name, &labelled(&label(&target.name)?), true).await?;
    } else if args.services.is_empty() {
        target.output.warn(format!(
            "these services and their networks stay: {}. Add `--profile '*'` before `down` or \
             --remove-orphans after it to remove them",
            Vec::from_iter(staying.keys().cloned()).join(", ")
        ));
    }
    match doomed {
        Some(doomed) => doomed.delete(target).await,
        None => Ok(()),
    }
}
