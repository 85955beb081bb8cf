//! `stack rollback`: deploys a revision again, on today's data.

use super::{
    Output,
    deployment::{Deployment, Prepared},
    facts, history, label,
};
use crate::{
    args::StackRollback,
    client::Client,
    commands::pin,
    credentials::Credentials,
    error::{CliError, CliResult},
    text::escape,
};
use shoal_common::short_id;
use shoal_model::{binds::FilesImage, stacks::RevisionNumber};
use shoal_stack_plan::{Action, Lookup, Request, Spec as _, Step};
use std::collections::{BTreeMap, BTreeSet};

/// An image that a rollback needs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Needed<'a> {
    /// A registry may have it.
    Named(&'a str),
    Loaded {
        name: &'a str,
        id: &'a str,
    },
    Files {
        target: &'a str,
        image: FilesImage,
    },
}

pub(super) async fn run(client: &Client, args: StackRollback) -> CliResult<()> {
    label(&args.stack)?;
    let output = Output::new(args.rollout.quiet);
    let mut deployment = Deployment::open(client, &args.stack, &args.rollout, output).await?;
    let result = roll_back(&mut deployment, args.revision.map(RevisionNumber)).await;
    deployment.close(result).await
}

async fn roll_back(
    deployment: &mut Deployment<'_>,
    wanted: Option<RevisionNumber>,
) -> CliResult<()> {
    let stack = deployment.stack;
    let number = choose(deployment, wanted)?;
    let revision = history::fetch(&deployment.client, stack, number).await?;
    if !revision.outcome.is_complete() {
        let outcome = revision.outcome.as_str();
        deployment.output.warn(format!("revision {number} never ran completely ({outcome})"));
    }
    let request = deployment.with_flags(Request::restoring(stack, &revision));
    let cluster = facts::objects(deployment).await?;
    let prepared = deployment.prepare(request, cluster).await?;
    check_images(deployment, &prepared, number).await?;
    let verb = if deployment.flags.dry_run { "Would roll" } else { "Rolling" };
    deployment
        .output
        .step(format!("{verb} back {stack} to revision {number}. Its data stays as it is."));
    deployment.carry_out(&prepared, revision.origin).await
}

fn choose(
    deployment: &Deployment<'_>,
    wanted: Option<RevisionNumber>,
) -> CliResult<RevisionNumber> {
    let Deployment { stack, history, .. } = deployment;
    if let Some(found) = wanted.map_or(history.rollback_target(), |number| history.get(number)) {
        return Ok(found.number);
    }
    let listing = format!("`shoal stack history {stack}` lists its revisions");
    Err(CliError::usage(match wanted {
        _ if history.revisions.is_empty() => format!("stack {stack} has no revisions"),
        Some(number) => format!("stack {stack} has no revision {number}: {listing}"),
        None => format!("stack {stack} has no earlier revision that was complete: {listing}"),
    }))
}

/// Stops before a rollback that would get stuck halfway.
async fn check_images(
    deployment: &Deployment<'_>,
    prepared: &Prepared,
    number: RevisionNumber,
) -> CliResult<()> {
    let Deployment { client, stack, .. } = deployment;
    let needed = needed_images(prepared);
    let searches = needed.keys().map(|image| image.problem(client));
    let problems = facts::concurrently(Vec::from_iter(searches)).await?;
    let lines = needed.values().zip(problems).filter_map(|(services, problem)| {
        Some(format!("  {}: {}\n", services.join(", "), problem?))
    });
    let lines = String::from_iter(lines);
    if lines.is_empty() {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "cannot roll back to revision {number}:\n{lines}Nothing was changed. Load or push each missing \
         image again, deploy the earlier files, or choose another revision from `shoal stack history {stack}`"
    )))
}

/// The images that their services do not use now, with the names of those services.
fn needed_images(prepared: &Prepared) -> BTreeMap<Needed<'_>, Vec<&str>> {
    let Prepared { request, cluster, plan, .. } = prepared;
    let mounts = cluster.services.values().flat_map(|live| live.spec.mounts());
    let mut known = BTreeSet::from_iter(mounts.filter_map(FilesImage::named_by));
    known.extend(cluster.survey.files.iter().map(String::as_str));
    // The leader has found all other loaded images.
    let untagged = BTreeSet::from_iter(plan.steps.iter().filter_map(|step| match step {
        Step::NameImage { id, .. } => Some(id.as_str()),
        _ => None,
    }));
    let mut needed: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for service in plan.services.iter().filter(|service| service.action != Action::Keep) {
        let spec = &service.spec;
        let mut add = |image| needed.entry(image).or_default().push(spec.name());
        let name = request.stack.services[&service.key].spec.image();
        let is_running =
            cluster.services.get(spec.name()).is_some_and(|live| live.spec.image() == name);
        match service.image_id.as_deref() {
            Some(id) if untagged.contains(id) => add(Needed::Loaded { name, id }),
            None if !is_running => add(Needed::Named(name)),
            _ => {}
        }
        for mount in spec.mounts() {
            let unknown = FilesImage::named_by(mount).filter(|name| !known.contains(name));
            if let Some((image, target)) =
                unknown.and_then(FilesImage::parse).zip(mount.target.as_deref())
            {
                add(Needed::Files { target, image });
            }
        }
    }
    needed
}

impl Needed<'_> {
    /// `None` if the image is available.
    async fn problem(&self, client: &Client) -> CliResult<Option<String>> {
        let reference = match self {
            Needed::Named(name) => (*name).to_owned(),
            // A deployer may have written the revision, and must not get another stack's image by name.
            Needed::Loaded { id, .. } if !is_image_id(id) => {
                return Ok(Some(format!("{id:?} is not the ID of an image")));
            }
            Needed::Loaded { id, .. } => (*id).to_owned(),
            Needed::Files { image, .. } => image.to_string(),
        };
        match (client.get(&format!("/shoal/image-presence/{}", escape(&reference))).await, self) {
            (Ok(true), _) => return Ok(None),
            (Ok(false), _) => {}
            (Err(CliError::Daemon { status: 403, .. }), Needed::Loaded { name, id }) => {
                return Ok(Some(format!(
                    "no manager has the image {} as {name}, and only an admin can look for it by its ID",
                    short_id(id)
                )));
            }
            (Err(error), _) => return Err(error),
        }
        let problem = match self {
            Needed::Named(name) => {
                let login = Credentials::new(client.settings()).header_for(name)?;
                let Some(Lookup::Failed(cause)) =
                    pin::look_up(client, name, login.as_deref()).await
                else {
                    return Ok(None);
                };
                format!(
                    "the image {name} was found on no ready node, and the registry lookup failed: {cause}"
                )
            }
            Needed::Loaded { name, id } => {
                format!("the image {name} ({}) is gone: no ready node has it", short_id(id))
            }
            Needed::Files { target, .. } => {
                format!("the project's files for {target} are gone: no ready node has them")
            }
        };
        Ok(Some(problem))
    }
}

fn is_image_id(text: &str) -> bool {
    text.strip_prefix("sha256:")
        .is_some_and(|digits| hex::decode_to_slice(digits, &mut [0; 32]).is_ok())
}
