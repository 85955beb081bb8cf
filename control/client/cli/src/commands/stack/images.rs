//! The images of `stack deploy --build` and `--send`.
//!
//! Each is named `STACK_SERVICE:ID`, with the beginning of its id. So an image that has not changed
//! replaces no task, and a rollback names the former one.

mod as_compose;

pub(super) use as_compose::{MissingImages, apply_policies, order};

use super::{Output, Project, deploy::Choices, facts};
use crate::{
    args::StackDeploy,
    client::Client,
    commands::{
        build,
        messages::Shown,
        send::{self, Placed},
    },
    error::{CliError, CliResult},
    reference::{ImageName, made_name, made_repository},
    text::{at, escape},
};
use serde_json::{Value, json};
use shoal_common::SHORT_ID;
use shoal_model::{ErrorCode, docker::ServiceSpec, stacks::Revision};
use shoal_stack_plan::{LiveService, Spec as _};
use shoal_stackfile::{Build, BuildContext};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::OnceCell;

/// The services' images, by their short names.
pub(super) type Images = BTreeMap<String, Placed>;

struct Maker<'a> {
    client: &'a Client,
    args: &'a StackDeploy,
    choices: &'a Choices,
    project: &'a Project,
    /// The stack's services in the cluster, by their full names.
    present: BTreeMap<String, LiveService>,
    /// Only fetched if a tag differs from what runs.
    revisions: OnceCell<Vec<Revision>>,
    output: &'a Output,
}

/// Builds or sends the images, and puts their names into the project.
pub(super) async fn provide(
    client: &Client,
    args: &StackDeploy,
    choices: &Choices,
    project: &mut Project,
    output: &Output,
) -> CliResult<Images> {
    let present = facts::services(client, &args.stack).await?;
    if choices.missing_images.is_some() {
        for (service, _) in project.with_build().into_iter().filter(|(_, image)| image.is_none()) {
            let tag = project.local_image(&service);
            project.edit(&service, json!({ "build": { "tags": [tag] } }));
        }
    }
    let maker =
        Maker { client, args, choices, project, present, revisions: OnceCell::new(), output };
    let mut images = match (&args.send, choices.missing_images) {
        (Some(services), _) => maker.send(services).await?,
        (None, Some(missing)) => maker.as_compose(missing).await?,
        (None, None) if args.build => {
            maker.build(&project.with_build().into_keys().collect()).await?
        }
        (None, None) => Images::new(),
    };
    let mut copied =
        Vec::from_iter(images.values().map(|image| &image.name).filter(|_| !args.rollout.dry_run));
    copied.dedup();
    for name in copied {
        // A manager may have joined since the service got this image.
        if maker.present.values().any(|live| live.spec.image() == name) {
            send::copy_quietly(client, name).await;
        } else {
            send::copy_to_managers(client, name).await;
        }
    }
    // A worker often runs the image that another service builds.
    let made = Vec::from_iter(
        images.iter().filter_map(|(it, new)| Some((project.image(it)?, new.clone()))),
    );
    for service in project.services() {
        let same = made.iter().find(|(name, _)| Some(name) == project.image(&service).as_ref());
        if let Some((_, image)) = same {
            images.entry(service).or_insert_with(|| image.clone());
        }
    }
    for (service, _) in project.with_build().into_iter().filter(|(_, image)| image.is_none()) {
        if images.contains_key(&service) {
            continue;
        }
        if !choices.deploys(&service) {
            // The planner needs some name, and sends it nowhere.
            let unused = Placed { name: maker.name(&service, "new"), architecture: String::new() };
            images.insert(service, unused);
        } else if let Some(kept) = maker.without_build(&service).await? {
            images.insert(service, kept);
        }
    }
    project
        .set_images(&images.iter().map(|(it, image)| (it.clone(), image.name.clone())).collect());
    Ok(images)
}

impl Maker<'_> {
    fn name(&self, service: &str, id: &str) -> String {
        made_name(&self.args.stack, service, id)
    }

    /// What the service runs, if it was built or sent.
    fn running(&self, service: &str) -> Option<Placed> {
        self.made(service, &self.live(service)?.spec)
    }

    fn live(&self, service: &str) -> Option<&LiveService> {
        self.present.get(&format!("{}_{service}", self.args.stack))
    }

    /// The image of a service's specification, if it was built or sent.
    fn made(&self, service: &str, spec: &ServiceSpec) -> Option<Placed> {
        let name = spec.image();
        let tag = name.strip_prefix(&format!("{}:", made_repository(&self.args.stack, service)))?;
        let architecture = spec.platforms().and_then(|all| all.first()?.architecture.clone());
        let architecture = architecture.unwrap_or_default();
        (tag.len() == SHORT_ID).then(|| Placed { name: name.to_owned(), architecture })
    }

    /// A dry run shows the changes besides the image.
    fn pretend(&self, verb: &str, service: &str) -> Placed {
        self.output.step(format!(
            "Would {verb} the image of {service}, and replace its tasks if that has changed"
        ));
        let new = || Placed { name: self.name(service, "new"), architecture: String::new() };
        self.running(service).unwrap_or_else(new)
    }

    /// In the order of `depends_on`, since one image may be the base of another.
    async fn build(&self, wanted: &BTreeSet<String>) -> CliResult<Images> {
        let services = self.project.order()?.into_iter().filter(|service| wanted.contains(service));
        let mut ordered = Vec::new();
        for service in services {
            self.add_after_contexts(service, &mut Vec::new(), &mut ordered)?;
        }
        let builds =
            ordered.into_iter().map(|service| Ok((self.project.build(&service)?, service)));
        let builds: Vec<((Build, build::Secrets), String)> = builds.collect::<CliResult<_>>()?;
        if builds.is_empty() {
            self.output.warn("no service has `build`, so --build builds nothing");
        }
        let (mut images, mut ids) = (Images::new(), Vec::<(&Build, String)>::new());
        let shown = if self.args.rollout.quiet { Shown::Nowhere } else { Shown::Output };
        for ((build, secrets), service) in &builds {
            for key in &build.ignored {
                self.output.explain(format!(
                    "Ignoring unsupported option: services.{service}.build.{key}"
                ));
            }
            if self.args.rollout.dry_run {
                images.insert(service.clone(), self.pretend("build", service));
                continue;
            }
            let id = match ids.iter().find(|(done, _)| *done == build) {
                Some((_, id)) => id.clone(),
                None => {
                    self.output.step(format!("Building {service}"));
                    let build = &with_images(build, &images);
                    let id =
                        build::image(self.client, self.project.directory(), build, secrets, shown)
                            .await;
                    id.map_err(|error| CliError::io(format!("services.{service}.build"), error))?
                }
            };
            images.insert(service.clone(), self.tag(service, &id).await?);
            ids.push((build, id));
        }
        Ok(images)
    }

    /// Adds a service to `ordered`, after those whose images are its additional contexts.
    fn add_after_contexts(
        &self,
        service: String,
        waiting: &mut Vec<String>,
        ordered: &mut Vec<String>,
    ) -> CliResult<()> {
        if ordered.contains(&service) {
            return Ok(());
        }
        let key = format!("services.{service}.build.additional_contexts");
        waiting.push(service.clone());
        for context in self.project.build(&service)?.0.contexts.into_values() {
            let BuildContext::Service(other) = context else { continue };
            if waiting.contains(&other) {
                return Err(CliError::io(key, format!("service:{other} needs this image itself")));
            }
            if !self.project.with_build().contains_key(&other) {
                let text = format!("no service {other} with `build` is in the active profiles");
                return Err(CliError::io(key, text));
            }
            self.add_after_contexts(other, waiting, ordered)?;
        }
        waiting.pop();
        ordered.push(service);
        Ok(())
    }

    async fn tag(&self, service: &str, id: &str) -> CliResult<Placed> {
        let (client, name) = (self.client, self.name(service, id));
        let (repository, tag) = ImageName::to_create(&name).map_err(CliError::usage)?;
        client
            .post_empty(&format!("/images/{id}/tag?repo={}&tag={tag}", escape(&repository)))
            .await?;
        let image: Value = client.get(&format!("/images/{id}/json")).await?;
        let architecture = at(&image, "/Architecture").to_owned();
        send::check_architecture(client, &name, &architecture).await?;
        Ok(Placed { name, architecture })
    }

    /// Without names: the services that have `build`.
    async fn send(&self, named: &[String]) -> CliResult<Images> {
        let all = self.project.order()?;
        let services = if named.is_empty() {
            let built = self.project.with_build().into_keys();
            built.filter(|service| self.choices.deploys(service)).collect()
        } else {
            named.to_vec()
        };
        if services.is_empty() {
            return Err(CliError::usage(
                "no service has `build`: name the services, as in --send=web,worker",
            ));
        }
        if let Some(unknown) = services.iter().find(|service| !all.contains(service)) {
            return Err(CliError::usage(format!("--send: the stack has no service {unknown}")));
        }
        let mut images = Images::new();
        for service in services {
            let local = self.project.local_image(&service);
            let sent = match self.args.rollout.dry_run {
                true => self.pretend("send", &service),
                false => {
                    send::send(self.client, &local, self.args.from, |id| self.name(&service, id))
                        .await?
                }
            };
            images.insert(service, sent);
        }
        Ok(images)
    }

    /// For a service that has only `build`. `None`: it runs the image that Compose has built.
    async fn without_build(&self, service: &str) -> CliResult<Option<Placed>> {
        if let Some(running) = self.running(service) {
            self.output.warn(format!(
                "services.{service} keeps the image {}: --build rebuilds it",
                running.name
            ));
            return Ok(Some(running));
        }
        let exists = self.present.contains_key(&format!("{}_{service}", self.args.stack));
        let path = format!("/shoal/image-fetches/{}", escape(&self.project.local_image(service)));
        if exists || self.args.rollout.dry_run || self.args.take_over.is_some() {
            return Ok(None);
        }
        // Another manager may have that image. Docker's daemon has no such route.
        match self.client.post_empty(&path).await {
            Err(error) if error.is(ErrorCode::NoSuchImage) => Err(CliError::usage(format!(
                "services.{service} has `build` and no image: add --build, or --send if this \
                     machine's Docker has built it"
            ))),
            _ => Ok(None),
        }
    }
}

/// The build with images in the place of the services among its contexts, which are built by now.
fn with_images(build: &Build, images: &Images) -> Build {
    let mut build = build.clone();
    for context in build.contexts.values_mut() {
        if let BuildContext::Service(service) = context {
            *context = BuildContext::Image(images[service].name.clone());
        }
    }
    build
}
