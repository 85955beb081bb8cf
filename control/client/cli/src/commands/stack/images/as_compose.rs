//! Which image a service with `build` or a pulled tag gets from `compose up`. As in Compose, the tag on
//! the daemon decides, so that `compose build` and `compose pull` take effect at the next `up`.
use super::{Images, Maker};
use crate::{
    client::Client,
    commands::{
        pin,
        send::{self, Placed},
        stack::{Project, facts},
    },
    credentials::Credentials,
    error::{CliError, CliResult},
    text::{at, escape, list},
};
use serde_json::Value;
use shoal_stack_plan::{Cluster, Lookup, Request, Spec as _};
use std::collections::BTreeSet;

/// What to do for a service that has `build` and no image yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::commands::stack) enum MissingImages {
    Build,
    Fail,
}

impl Maker<'_> {
    pub(super) async fn as_compose(&self, missing: MissingImages) -> CliResult<Images> {
        let mut images = Images::new();
        let mut unbuilt = BTreeSet::new();
        for (service, image) in self.project.with_build() {
            let is_selected = self.choices.deploys(&service);
            if is_selected && self.args.build {
                unbuilt.insert(service);
            } else if let Some(existing) = self.existing(&service).await? {
                images.insert(service, existing);
            } else if is_selected && !self.needs_no_build(&service, image.as_deref()).await? {
                unbuilt.insert(service);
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
    async fn existing(&self, service: &str) -> CliResult<Option<Placed>> {
        let running = self.running(service);
        let Some(image) = inspect(self.client, &self.project.local_image(service)).await? else {
            return Ok(running);
        };
        let id = at(&image, "/Id");
        let name = self.name(service, id);
        if running.as_ref().is_some_and(|running| running.name == name) {
            Ok(running)
        } else if self.project.image(service).is_some() && !list(&image, "/RepoDigests").is_empty()
        {
            // It was pulled, so the nodes can pull it too.
            Ok(None)
        } else if self.args.rollout.dry_run {
            Ok(Some(self.pretend("use", service)))
        } else {
            self.tag(service, id).await.map(Some)
        }
    }

    /// Compose tries to pull the `image` of a service before it builds one.
    async fn needs_no_build(&self, service: &str, image: Option<&str>) -> CliResult<bool> {
        if self.present.contains_key(&format!("{}_{service}", self.args.stack))
            || self.args.take_over.is_some()
        {
            return Ok(true);
        }
        let Some(image) = image else { return Ok(false) };
        let login = Credentials::new(self.client.settings()).header_for(image)?;
        let lookup = pin::look_up(self.client, image, login.as_deref()).await;
        Ok(matches!(lookup, Some(Lookup::Found { .. } | Lookup::Loaded)))
    }
}

/// The images whose tag on the daemon is not what their services run, and those that the file always
/// wants pulled.
pub(in crate::commands::stack) async fn refreshed(
    client: &Client,
    project: &Project,
    request: &Request,
    cluster: &Cluster,
) -> CliResult<BTreeSet<String>> {
    let mut checks = Vec::new();
    for (key, service) in &request.stack.services {
        let image = service.spec.image();
        let live = cluster.services.get(service.spec.name());
        let Some((_, digest)) = live.and_then(|live| live.spec.image().split_once('@')) else {
            continue;
        };
        let is_always = project.definition(key)["pull_policy"] == "always";
        checks.push(async move {
            let is_other = |local: Value| {
                let mut digests = list(&local, "/RepoDigests").iter().filter_map(Value::as_str);
                !digests.any(|name| name.ends_with(digest))
            };
            let is_due = is_always || inspect(client, image).await?.is_some_and(is_other);
            Ok(is_due.then(|| image.to_owned()))
        });
    }
    Ok(facts::concurrently(checks).await?.into_iter().flatten().collect())
}

/// A deployer sees only the images that are named after its stacks.
async fn inspect(client: &Client, name: &str) -> CliResult<Option<Value>> {
    match client.get(&format!("/images/{}/json", escape(name))).await {
        Err(CliError::Daemon { status: 403 | 404, .. }) => Ok(None),
        image => image.map(Some),
    }
}
