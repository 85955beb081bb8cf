//! `stack deploy`: turns the project's files into a request for the planner.

use super::{
    Output, Project,
    deployment::Deployment,
    facts,
    images::{self, MissingImages},
    label, marks, takeover,
};
use crate::{
    args::{ResolveImage, StackDeploy, StackRollout},
    client::Client,
    error::CliResult,
};
use shoal_files::FileIdentity;
use shoal_model::docker::Platform;
use shoal_stack_plan::{OneOff, Request, Resolve, Spec as _, StoredFile};
use shoal_stackfile::TypedStack;
use std::{collections::BTreeSet, env, fs};

/// What `compose up` and `compose run` ask beyond the flags of `stack deploy`. [`Request`] explains
/// the fields of the same names.
#[derive(Default)]
pub(super) struct Choices {
    pub(super) only: Option<BTreeSet<String>>,
    pub(super) keeps_existing: bool,
    pub(super) recreated: BTreeSet<String>,
    pub(super) run: Option<OneOff>,
    /// Set if images are chosen as Compose does.
    pub(super) missing_images: Option<MissingImages>,
    /// See [`Deployment::awaits_start`].
    pub(super) awaits_start: bool,
}

impl Choices {
    pub(super) fn deploys(&self, service: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(service))
    }
}

pub(super) async fn run(client: &Client, args: StackDeploy) -> CliResult<()> {
    label(&args.stack)?;
    let output = Output::new(args.rollout.quiet);
    let project = Project::read(&args.files, Some(&args.stack), &output)?;
    of_project(client, args, project, Choices::default(), output).await
}

pub(super) async fn of_project(
    client: &Client,
    mut args: StackDeploy,
    project: Project,
    choices: Choices,
    output: Output,
) -> CliResult<()> {
    // Only a client that waits can return to the project.
    args.rollout.detach &= args.take_over.is_none();
    // Without images to make, a mistake in the files is reported before the daemon is asked.
    let has_images = args.build || args.send.is_some() || !project.with_build().is_empty();
    let early = (!has_images).then(|| project.typed(&args.stack)).transpose()?;
    let mut deployment = Deployment::open(client, &args.stack, &args.rollout, output).await?;
    deployment.awaits_start = choices.awaits_start;
    deployment.is_for_run = choices.run.is_some();
    deployment.lists_unchanged = choices.missing_images.is_none();
    let result = Box::pin(deploy(&mut deployment, &args, choices, project, early)).await;
    deployment.close(result).await
}

async fn deploy(
    deployment: &mut Deployment<'_>,
    args: &StackDeploy,
    choices: Choices,
    mut project: Project,
    early: Option<TypedStack>,
) -> CliResult<()> {
    let Deployment { client, output, .. } = &*deployment;
    // With `run` or `--no-recreate`, a service gets its new image only from the next `up`.
    let mut deferred = project.with_build();
    deferred.retain(|service, _| {
        args.build && choices.keeps_existing && !args.rollout.dry_run && choices.deploys(service)
    });
    let images = match early {
        Some(_) => images::Images::new(),
        None => images::provide(client, args, &choices, &mut project, output).await?,
    };
    let mut stack = early.map_or_else(|| project.typed(&args.stack), Ok)?;
    for (key, image) in images.iter().filter(|(_, image)| !image.architecture.is_empty()) {
        if let Some(service) = stack.services.get_mut(key) {
            let architecture = Some(image.architecture.clone());
            service.spec.set_platforms(vec![Platform { architecture, os: Some("linux".into()) }]);
        }
    }
    let directory = shoal_common::clean_path(&project.directory().to_string_lossy());
    let mut request = deployment.with_flags(Request {
        marks: marks::of(project.directory(), &stack.compose_name),
        stack,
        machine: machine(),
        directory,
        identity: FileIdentity::of(project.directory()),
        resolve: match args.resolve_image {
            ResolveImage::Always => Resolve::Always,
            ResolveImage::Changed => Resolve::Changed,
            ResolveImage::Never => Resolve::Never,
        },
        made_images: images.values().map(|image| image.name.clone()).collect(),
        is_compose: choices.missing_images.is_some(),
        only: choices.only,
        keeps_existing: choices.keeps_existing,
        recreated: choices.recreated,
        run: choices.run,
        ..Request::default()
    });
    let cluster = facts::objects(deployment).await?;
    if choices.missing_images.is_some() {
        images::apply_policies(deployment, args, &project, &mut request, &cluster).await?;
    }
    if let Some(name) = args.take_over.clone() {
        takeover::prepare(deployment, name, &project, &mut request, &cluster).await?;
    }
    let origin = request.origin();
    let prepared = deployment.prepare(request, cluster).await?;
    if !deferred.is_empty() {
        let built = images.iter().filter(|(service, _)| deferred.contains_key(*service));
        images::order(client, &args.stack, built).await?;
    }
    deployment.carry_out(&prepared, origin).await
}

/// Deploys the stack of the bundle file at the absolute `path`. `secrets` adds the contents that the
/// cluster lacks, and removes the other secrets from the stack.
pub(crate) async fn of_bundle(
    client: &Client,
    mut stack: TypedStack,
    path: String,
    flags: &StackRollout,
    secrets: impl FnOnce(&mut TypedStack, &[StoredFile]) -> CliResult<()>,
) -> CliResult<()> {
    let name = stack.name.clone();
    label(&name)?;
    let mut deployment = Deployment::open(client, &name, flags, Output::new(true)).await?;
    let result = Box::pin(async {
        let cluster = facts::objects(&deployment).await?;
        secrets(&mut stack, &cluster.files)?;
        // No path lies within the file, so all bind mounts are paths of the nodes.
        let request = deployment.with_flags(Request {
            stack,
            machine: machine(),
            directory: path,
            is_bundle: true,
            ..Request::default()
        });
        let origin = request.origin();
        let prepared = deployment.prepare(request, cluster).await?;
        deployment.carry_out(&prepared, origin).await
    });
    let result = result.await;
    deployment.close(result).await
}

/// This machine's name, for the history. Empty if the system does not tell it.
fn machine() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| env::var("HOSTNAME"));
    name.unwrap_or_default().trim().to_owned()
}
