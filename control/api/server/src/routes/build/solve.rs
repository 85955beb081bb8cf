//! A build for a BuildKit client. The daemon fetches the Dockerfile, gets the bases, fetches what the
//! Dockerfile uses of each context, and then builds as for `POST /build`.
use super::{
    Failure, Started, bases,
    fetch::{self, Fetcher, Secrets},
    request, start,
    turns::Turns,
};
use crate::{context::ApiContext, error::ApiError, params::Params};
use axum::http::HeaderMap;
use futures_util::FutureExt;
use shoal_build::{Base, NamedContext, Options, Outline, Slot, Staging, UsedPaths};
use shoal_buildkit::{BuildRequest, Error, Progress, Session, Sessions, Source};
use shoal_images::{Image, Reference};
use shoal_registry::{Credentials, Step};
use std::{collections::BTreeMap, pin::pin, sync::Arc};

/// The build argument that keeps `.git` in a context from a repository.
const KEEP_GIT: &str = "BUILDKIT_CONTEXT_KEEP_GIT_DIR";

pub(super) struct Solver<'a> {
    pub(super) ctx: &'a ApiContext,
    pub(super) turns: &'a Turns,
    pub(super) user: &'a str,
    /// Tells the client's connection from others.
    pub(super) connection: usize,
    pub(super) sessions: Sessions,
    pub(super) progress: &'a mut Progress,
}

impl Solver<'_> {
    /// Returns the image's id.
    pub(super) async fn build(self, wanted: BuildRequest) -> Result<String, ApiError> {
        let Solver { ctx, turns, user, connection, sessions, progress } = self;
        let params = Params::from_iter(wanted.parameters.iter().cloned());
        let (mut options, mut request) = request::read(&params, &HeaderMap::new())?;
        options.contexts = named_contexts(&wanted);
        let session = sessions.get(&wanted.session).await?;
        let staging = Staging::new(Arc::clone(&ctx.builder)).await?;
        let fetcher = Fetcher {
            staging: &staging,
            sessions: &sessions,
            session: &session,
            user,
            reuses_files: !options.no_cache,
            keeps_git_directory: keeps_git_directory(&options),
        };

        // Such a context comes first, as it may have the Dockerfile.
        let is_local = matches!(wanted.context, Source::Local(_));
        if !is_local {
            progress.begin("[internal] load build context".to_owned()).await;
            fetcher.fetch(Slot::Main, &wanted.context, UsedPaths::All, None, progress).await?;
        }
        if let Some(name) = &wanted.policy_file
            && staging.has_file(name.clone()).await?
        {
            return Err(Error::Unsupported(format!("source policies such as {name}")).into());
        }
        progress
            .begin(format!("[internal] load build definition from {}", wanted.dockerfile))
            .await;
        let definition = fetcher.definition(&wanted).await?;
        let outline = Outline::read(&definition.dockerfile, &options)?;
        for warning in &wanted.warnings {
            progress.warn(warning.clone()).await;
        }
        for id in outline.ssh_agents() {
            if session.has_ssh_agent(&id).await {
                return Err(Error::Unsupported("--ssh".to_owned()).into());
            }
        }

        let mut images = Vec::new();
        for base in outline.bases() {
            progress.begin(format!("[internal] load metadata for {}", base.name)).await;
            images.push(provide(ctx, base, request.pulls, &session, progress).await?);
        }
        let has_triggers = images.iter().any(has_triggers);
        let used = |slot| if has_triggers { UsedPaths::All } else { outline.used_paths(slot) };
        if is_local && fetch::is_needed(&used(Slot::Main)) {
            progress.begin("[internal] load build context".to_owned()).await;
            let ignore = definition.ignore_file;
            fetcher.fetch(Slot::Main, &wanted.context, used(Slot::Main), ignore, progress).await?;
        }
        for (number, (name, source)) in wanted.contexts.iter().enumerate() {
            let slot = Slot::Named(number);
            if !matches!(source, Source::Image(_)) && fetch::is_needed(&used(slot)) {
                progress.begin(format!("[context {name}] load")).await;
                fetcher.fetch(slot, source, used(slot), None, progress).await?;
            }
        }

        let mut turn = pin!(turns.take(connection, outline.openings()));
        let _turn = match turn.as_mut().now_or_never() {
            Some(turn) => turn,
            None => {
                progress.begin("[internal] wait for a build with the same steps".to_owned()).await;
                turn.await
            }
        };
        progress.begin("[internal] prepare the build".to_owned()).await;
        request.secrets = shoal_build::Secrets::on_demand(Arc::new(Secrets(session)));
        let tags = options.tags.clone();
        let bases = images.into_iter().map(|image| image.id).collect();
        let context = staging.finish(outline, options)?;
        let Started { built, mut lines } = start(ctx.clone(), context, bases, request);
        while let Some(line) = lines.recv().await {
            progress.output(&line).await;
        }
        let id = built.await?.map_err(Failure::for_buildkit)?;
        progress.begin("exporting to image".to_owned()).await;
        progress.done(&format!("writing image {id}"));
        tags.iter().for_each(|tag| progress.done(&format!("naming to {tag}")));
        Ok(id)
    }
}

/// A context's number is its position among all named ones.
fn named_contexts(wanted: &BuildRequest) -> BTreeMap<String, NamedContext> {
    let context = |(number, (name, source)): (usize, (&String, &Source))| match source {
        Source::Image(image) => (name.clone(), NamedContext::Image(image.clone())),
        _ => (name.clone(), NamedContext::Directory(number)),
    };
    wanted.contexts.iter().enumerate().map(context).collect()
}

fn keeps_git_directory(options: &Options) -> bool {
    options
        .arguments
        .get(KEEP_GIT)
        .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

/// Whether an image has `ONBUILD` instructions, which may copy any file.
fn has_triggers(image: &Image) -> bool {
    image.config_json["config"]["OnBuild"].as_array().is_some_and(|triggers| !triggers.is_empty())
}

async fn provide(
    ctx: &ApiContext,
    base: &Base,
    pulls: bool,
    session: &Session,
    progress: &Progress,
) -> Result<Image, ApiError> {
    let report = |step: Step| {
        if let (Some(layer), Some((done, all))) = (&step.id, step.amount) {
            progress.amount(&format!("{} {layer}", step.status), done, all);
        }
    };
    // Another target's image is named by its id, and no registry has it.
    let pulls = pulls && !base.name.starts_with("sha256:");
    bases::provide(ctx, base, pulls, login(session, base), &report).await
}

/// The client's login at the registry of a base.
async fn login(session: &Session, base: &Base) -> Result<Credentials, ApiError> {
    let image = Reference::parse(&base.name)?;
    let host = match image.registry() {
        "docker.io" => "registry-1.docker.io",
        other => other,
    };
    let mut credentials = Credentials::default();
    match session.login(host).await? {
        None => {}
        Some(login) if login.username.is_empty() => credentials.identitytoken = login.secret.into(),
        Some(login) => {
            credentials.username = login.username;
            credentials.password = login.secret.into();
        }
    }
    Ok(credentials)
}
