//! Which image a service with `build` or a pulled tag gets from `compose up`. As in Compose, the tag on
//! the daemon decides, so that `compose build` and `compose pull` take effect at the next `up`.
//! [`Releases`] has the exceptions.
use super::{Images, Maker};
use crate::{
    args::{ResolveImage, StackDeploy},
    client::Client,
    commands::{
        pin,
        send::{self, Placed},
        stack::{Project, deployment::Deployment, facts, history, reading::ImagePolicy},
    },
    credentials::Credentials,
    error::{CliError, CliResult},
    reference::{ImageName, made_repository},
    text::{at, escape, list},
};
use serde_json::Value;
use shoal_model::stacks::{Revision, RevisionNumber};
use shoal_stack_plan::{
    BuildVerdict, Cluster, LiveService, Lookup, Releases, Request, Spec as _, order_name,
    rename_image,
};
use shoal_stackfile::IMAGE;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::OnceCell;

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
    /// Only an image that must not be shipped.
    Unwanted,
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
                Existing::Unwanted if is_selected => {
                    unbuilt.insert(service);
                }
                Existing::Pulled | Existing::Unwanted => {}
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
            send::copy_quietly(self.client, &self.project.local_image(service)).await;
        }
        Ok(images)
    }

    /// The image of the last build if it is wanted, or else the one that the service has.
    async fn existing(&self, service: &str) -> CliResult<Existing> {
        let running = self.running(service);
        let Some(image) = inspect(self.client, &self.project.local_image(service)).await? else {
            return Ok(running.map_or(Existing::Nothing, Existing::Made));
        };
        let id = at(&image, "/Id");
        let name = self.name(service, id);
        if let Some(running) = running.filter(|running| running.name == name) {
            return Ok(Existing::Made(running));
        }
        if self.project.image(service).is_some() && !list(&image, "/RepoDigests").is_empty() {
            return Ok(Existing::Pulled);
        }
        let stack = &self.args.stack;
        let revisions = self.revisions.get_or_try_init(|| history::fetch_all(self.client, stack));
        let releases =
            Releases { stack, key: service, revisions: revisions.await?, live: self.live(service) };
        let tags = Vec::from_iter(list(&image, "/RepoTags").iter().filter_map(Value::as_str));
        let reason = match releases.judge_build(&name, &tags) {
            BuildVerdict::Replaced => "was rolled back or replaced",
            BuildVerdict::NeverDeployed => "belongs to a deployment that did not take place",
            BuildVerdict::Ship if self.args.rollout.dry_run => {
                return Ok(Existing::Made(self.pretend("use", service)));
            }
            BuildVerdict::Ship => {
                let placed = self.tag(service, id).await?;
                // Another tool has built it, and it stays wanted if this command has to be repeated.
                if !tags.contains(&name.as_str()) {
                    order(self.client, stack, [(&service.to_owned(), &placed)]).await?;
                }
                return Ok(Existing::Made(placed));
            }
        };
        let Some(kept) = self.former(&releases).await? else { return Ok(Existing::Unwanted) };
        if self.choices.deploys(service) {
            self.output.explain(format!(
                "{stack}_{service} keeps the image {}, because the last build, {name}, {reason}. \
                 --build deploys your source",
                kept.name
            ));
        }
        Ok(Existing::Made(kept))
    }

    /// The image that the service runs, or that it had before `down`. A tag could name the unwanted one.
    async fn former(&self, releases: &Releases<'_>) -> CliResult<Option<Placed>> {
        let recorded = releases.last_record().map(|record| &record.spec);
        let Some(spec) = releases.live.map(|live| &live.spec).or(recorded) else { return Ok(None) };
        if spec.image().contains('@') {
            return Ok(Some(Placed { name: spec.image().to_owned(), architecture: String::new() }));
        }
        let is_gone =
            releases.live.is_none() && inspect(self.client, spec.image()).await?.is_none();
        Ok(if is_gone { None } else { self.made(releases.key, spec) })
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

/// Asks the next `up` to deploy these services' images, even if one of them was rolled back before.
pub(in crate::commands::stack) async fn order<'a>(
    client: &Client,
    stack: &str,
    images: impl IntoIterator<Item = (&'a String, &'a Placed)>,
) -> CliResult<()> {
    let listed = history::list(client, stack).await?;
    let last = listed.and_then(|listed| Some(listed.revisions.last()?.number));
    for (service, image) in images {
        let name = order_name(stack, service, last.unwrap_or(RevisionNumber(0)));
        let (repository, tag) = ImageName::to_create(&name).map_err(CliError::usage)?;
        let source = escape(&image.name);
        client
            .post_empty(&format!("/images/{source}/tag?repo={}&tag={tag}", escape(&repository)))
            .await?;
        send::copy_quietly(client, &name).await;
    }
    Ok(())
}

/// A service whose image was neither built nor sent.
struct Named<'a> {
    key: &'a str,
    image: &'a str,
    policy: ImagePolicy,
    live: Option<&'a LiveService>,
    /// Whether the cluster may have the image under another name, such as its digest.
    is_known: bool,
}

/// What such a service needs beyond the request's defaults.
enum Need {
    Nothing,
    Lookup,
    NoLookup,
    /// The name under which a rollback has restored its image.
    Restored(String),
}

/// Decides for the images that were not built or sent whether their registries are asked.
pub(in crate::commands::stack) async fn apply_policies(
    deployment: &Deployment<'_>,
    args: &StackDeploy,
    project: &Project,
    request: &mut Request,
    cluster: &Cluster,
) -> CliResult<()> {
    let revisions = OnceCell::new();
    let mut checks = Vec::new();
    for (key, service) in &request.stack.services {
        let image = service.spec.image();
        let is_selected = request.only.as_ref().is_none_or(|only| only.contains(key));
        if !is_selected || image.is_empty() || request.made_images.contains(image) {
            continue;
        }
        let live = cluster.services.get(service.spec.name());
        let recorded = cluster.revisions.iter().flat_map(|revision| &revision.content.services);
        let mut known = recorded.map(|record| &record.spec).chain(live.map(|live| &live.spec));
        let is_known =
            args.take_over.is_some() || known.any(|spec| spec.label(IMAGE) == Some(image));
        let named = Named { key, image, policy: policy(project, args, key), live, is_known };
        let revisions = &revisions;
        checks.push(async move { Ok((key.clone(), named.need(deployment, revisions).await?)) });
    }
    let mut needs = BTreeMap::from_iter(facts::concurrently(checks).await?);
    for (key, service) in &mut request.stack.services {
        let image = service.spec.image().to_owned();
        match needs.remove(key) {
            None | Some(Need::Nothing) => continue,
            Some(Need::Lookup) => request.refreshed_images.insert(image),
            Some(Need::NoLookup) => request.made_images.insert(image),
            Some(Need::Restored(name)) => {
                rename_image(&mut service.spec, &name);
                request.made_images.insert(name)
            }
        };
    }
    Ok(())
}

impl Named<'_> {
    async fn need(
        &self,
        deployment: &Deployment<'_>,
        revisions: &OnceCell<Vec<Revision>>,
    ) -> CliResult<Need> {
        let Named { key, image, policy, live, is_known } = *self;
        let Deployment { client, stack, output, .. } = deployment;
        let usual = match policy {
            ImagePolicy::Always => return Ok(Need::Lookup),
            ImagePolicy::Missing | ImagePolicy::Build => Need::Nothing,
            ImagePolicy::Never
                if !is_known && is_in_cluster(client, image).await? == Some(false) =>
            {
                return Err(CliError::usage(format!(
                    "services.{key}: no node has the image {image}, and its pull policy is `never`"
                )));
            }
            ImagePolicy::Never => Need::NoLookup,
        };
        let Some(running) = live.map(|live| live.spec.image()) else { return Ok(usual) };
        let is_restored = running.starts_with(&format!("{}:", made_repository(stack, key)));
        if !is_restored && !running.contains('@') {
            return Ok(usual);
        }
        // `compose pull` or a load may have moved the tag on the daemon.
        let Some(local) = inspect(client, image).await? else { return Ok(usual) };
        if is_named_by(&local, running) {
            return Ok(usual);
        }
        let revisions = revisions.get_or_try_init(|| history::fetch_all(client, stack)).await?;
        let is_rolled_back =
            Releases { stack, key, revisions, live }.rolled_back().iter().any(|record| {
                record.spec.label(IMAGE) == Some(image)
                    && (record.image_id.as_deref() == Some(at(&local, "/Id"))
                        || is_named_by(&local, record.spec.image()))
            });
        // If the file names another image than the service has, that is a choice.
        let is_same_name = live.is_some_and(|live| live.spec.label(IMAGE) == Some(image));
        if is_rolled_back && (is_restored || is_same_name) {
            output.note(format!(
                "{stack}_{key} keeps its image, because the present {image} was rolled back. \
                 `--pull always` deploys it again"
            ));
            return Ok(if is_restored { Need::Restored(running.to_owned()) } else { usual });
        }
        Ok(if policy == ImagePolicy::Never { usual } else { Need::Lookup })
    }
}

/// Whether `name` has one of the image's digests.
fn is_named_by(image: &Value, name: &str) -> bool {
    let Some((_, digest)) = name.split_once('@') else { return false };
    list(image, "/RepoDigests").iter().filter_map(Value::as_str).any(|own| own.ends_with(digest))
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
