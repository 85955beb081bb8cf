//! Which image a service with `build` or a pulled tag gets from `compose up`. As in Compose, the tag on
//! the daemon decides, so that `compose build` and `compose pull` take effect at the next `up`.
use super::{Images, Maker};
use crate::{
    args::{ResolveImage, StackDeploy},
    client::Client,
    commands::{
        pin,
        send::{self, Placed},
        stack::{Project, deployment::Deployment, facts, reading::ImagePolicy},
    },
    credentials::Credentials,
    error::{CliError, CliResult},
    text::{at, escape, list},
};
use serde_json::Value;
use shoal_stack_plan::{Cluster, LiveService, Lookup, Request, Spec as _};
use shoal_stackfile::IMAGE;
use std::collections::BTreeSet;

/// What to do for a service that has `build` and no image yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::stack) enum MissingImages {
    Build,
    Fail,
}

/// What the cluster has for a service with `build`.
enum Existing {
    Made(Placed),
    /// Its `image` was pulled, so the nodes can pull it too.
    Pulled,
    Nothing,
}

/// As in Compose, `--pull` goes before the file.
fn policy(project: &Project, args: &StackDeploy, service: &str) -> ImagePolicy {
    match args.resolve_image {
        ResolveImage::Always => ImagePolicy::Always,
        ResolveImage::Never => ImagePolicy::Never,
        ResolveImage::Changed => project.pull_policy(service).unwrap_or(ImagePolicy::Missing),
    }
}

impl Maker<'_> {
    pub(super) async fn as_compose(&self, missing: MissingImages) -> CliResult<Images> {
        let mut images = Images::new();
        let mut unbuilt = BTreeSet::new();
        for (service, image) in self.project.with_build() {
            let is_selected = self.choices.deploys(&service);
            let policy = policy(self.project, self.args, &service);
            let is_always_built = policy == ImagePolicy::Build && missing == MissingImages::Build;
            if is_selected && (self.args.build || is_always_built) {
                unbuilt.insert(service);
                continue;
            }
            match self.existing(&service).await? {
                Existing::Made(existing) => {
                    images.insert(service, existing);
                }
                Existing::Pulled => {}
                Existing::Nothing => {
                    if is_selected
                        && !self.needs_no_build(&service, image.as_deref(), policy).await?
                    {
                        unbuilt.insert(service);
                    }
                }
            }
        }
        if let Some(service) = unbuilt.first().filter(|_| missing == MissingImages::Fail) {
            return Err(CliError::usage(format!("{service} has no image, and --no-build is set")));
        }
        if !unbuilt.is_empty() || self.args.build {
            images.extend(self.build(&unbuilt).await?);
        }
        // The next command may talk to another manager.
        for service in unbuilt.iter().filter(|_| !self.args.rollout.dry_run) {
            send::copy_to_managers(self.client, &self.project.local_image(service)).await;
        }
        Ok(images)
    }

    /// The image of the last build, or else the one that the service runs.
    async fn existing(&self, service: &str) -> CliResult<Existing> {
        let running = self.running(service);
        let Some(image) = inspect(self.client, &self.project.local_image(service)).await? else {
            return Ok(running.map_or(Existing::Nothing, Existing::Made));
        };
        let id = at(&image, "/Id");
        let name = self.name(service, id);
        if let Some(running) = running.filter(|running| running.name == name) {
            Ok(Existing::Made(running))
        } else if self.project.image(service).is_some() && !list(&image, "/RepoDigests").is_empty()
        {
            Ok(Existing::Pulled)
        } else if self.args.rollout.dry_run {
            Ok(Existing::Made(self.pretend("use", service)))
        } else {
            self.tag(service, id).await.map(Existing::Made)
        }
    }

    /// Unless its policy forbids it, Compose tries to pull the `image` of a service before it builds one.
    async fn needs_no_build(
        &self,
        service: &str,
        image: Option<&str>,
        policy: ImagePolicy,
    ) -> CliResult<bool> {
        if self.present.contains_key(&format!("{}_{service}", self.args.stack))
            || self.args.take_over.is_some()
        {
            return Ok(true);
        }
        let Some(image) = image else { return Ok(false) };
        if matches!(policy, ImagePolicy::Never | ImagePolicy::Build) {
            return Ok(is_in_cluster(self.client, image).await? == Some(true));
        }
        let login = Credentials::new(self.client.settings()).header_for(image)?;
        let lookup = pin::look_up(self.client, image, login.as_deref()).await;
        Ok(matches!(lookup, Some(Lookup::Found { .. } | Lookup::Loaded)))
    }
}

/// Decides for the images that were not built or sent whether their registries are asked.
pub(in crate::commands::stack) async fn apply_policies(
    deployment: &Deployment<'_>,
    args: &StackDeploy,
    project: &Project,
    request: &mut Request,
    cluster: &Cluster,
) -> CliResult<()> {
    let client = &deployment.client;
    let mut checks = Vec::new();
    for (key, service) in &request.stack.services {
        let image = service.spec.image();
        let is_selected = request.only.as_ref().is_none_or(|only| only.contains(key));
        if !is_selected || image.is_empty() || request.made_images.contains(image) {
            continue;
        }
        let policy = policy(project, args, key);
        let live = cluster.services.get(service.spec.name());
        // A node may know an image that it has pulled only by its digest, and a takeover brings its own.
        let recorded = cluster.revisions.iter().flat_map(|revision| &revision.content.services);
        let mut known = recorded.map(|record| &record.spec).chain(live.map(|live| &live.spec));
        let is_known =
            args.take_over.is_some() || known.any(|spec| spec.label(IMAGE) == Some(image));
        checks.push(async move {
            if policy == ImagePolicy::Never
                && !is_known
                && is_in_cluster(client, image).await? == Some(false)
            {
                return Err(CliError::usage(format!(
                    "services.{key}: no node has the image {image}, and its pull policy is `never`"
                )));
            }
            let is_stale = policy == ImagePolicy::Missing && is_stale(client, image, live).await?;
            let policy = if is_stale { ImagePolicy::Always } else { policy };
            Ok((image.to_owned(), policy))
        });
    }
    for (image, policy) in facts::concurrently(checks).await? {
        match policy {
            ImagePolicy::Always => request.refreshed_images.insert(image),
            ImagePolicy::Never => request.made_images.insert(image),
            ImagePolicy::Missing | ImagePolicy::Build => continue,
        };
    }
    Ok(())
}

/// Whether the tag on the daemon is not what the service runs, as after `compose pull`.
async fn is_stale(client: &Client, image: &str, live: Option<&LiveService>) -> CliResult<bool> {
    let Some((_, digest)) = live.and_then(|live| live.spec.image().split_once('@')) else {
        return Ok(false);
    };
    let Some(local) = inspect(client, image).await? else { return Ok(false) };
    let mut digests = list(&local, "/RepoDigests").iter().filter_map(Value::as_str);
    Ok(!digests.any(|name| name.ends_with(digest)))
}

/// Whether a node has the image. `None` if the daemon cannot or may not tell.
async fn is_in_cluster(client: &Client, image: &str) -> CliResult<Option<bool>> {
    match client.get(&format!("/shoal/image-presence/{}", escape(image))).await {
        Err(CliError::Daemon { status: 403 | 404, .. }) => Ok(None),
        is_present => is_present.map(Some),
    }
}

/// A deployer sees only the images that are named after its stacks.
async fn inspect(client: &Client, name: &str) -> CliResult<Option<Value>> {
    match client.get(&format!("/images/{}/json", escape(name))).await {
        Err(CliError::Daemon { status: 403 | 404, .. }) => Ok(None),
        image => image.map(Some),
    }
}
