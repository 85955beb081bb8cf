//! `compose up`: a `stack deploy` with Compose's defaults.
use super::{PATIENCE, Target, attached::Attached, files, no_such_service, with_dependencies};
use crate::{
    args::{
        ComposeDeployment, ComposeUp, DataConsents, PullPolicy, ResolveImage, SendFrom,
        StackDeploy, StackRollout,
    },
    commands::stack::{
        Project,
        deploy::{self, Choices},
        images::MissingImages,
    },
    error::{CliError, CliResult},
};
use serde_json::json;
use std::collections::BTreeSet;

pub(super) async fn run(target: Target<'_>, args: ComposeUp, dry_run: bool) -> CliResult<u8> {
    let mut project = target.project.clone().ok_or_else(files::missing)?;
    for scale in &args.scale {
        set_scale(&mut project, scale)?;
    }
    let only = selection(&project, &args.services, args.deployment.no_deps)?;
    let selected = only.clone().unwrap_or_else(|| project.services().into_iter().collect());
    if let Some(name) = args.exit_code_from.as_ref().filter(|name| !selected.contains(*name)) {
        return Err(no_such_service(name));
    }
    if args.abort_on_container_exit || args.exit_code_from.is_some() {
        selected.iter().for_each(|service| forbid_restarts(&mut project, service));
    }
    let is_attached = !args.detach && !args.wait && !dry_run;
    let named = BTreeSet::from_iter(args.services.iter().cloned());
    let recreated = if named.is_empty() { selected.clone() } else { named };
    let choices = Choices {
        only,
        keeps_existing: args.no_recreate,
        recreated: if args.force_recreate { recreated } else { BTreeSet::new() },
        missing_images: Some(if args.no_build {
            MissingImages::Fail
        } else {
            MissingImages::Build
        }),
        awaits_start: args.detach,
        run: None,
    };
    let mut deploy = target.deployment(&args.deployment);
    deploy.take_over.clone_from(&args.take_over);
    deploy.rollout.dry_run = dry_run;
    deploy.rollout.detach = !args.wait;
    deploy.rollout.timeout = i64::from(args.wait_timeout) * 1_000_000_000;
    let attached = if is_attached { Some(Attached::begin(&target, selected).await?) } else { None };
    deploy::of_project(target.client, deploy, project, choices, target.output.clone()).await?;
    match attached {
        Some(attached) => attached.follow(&args).await,
        None => Ok(0),
    }
}

impl Target<'_> {
    /// A deployment that returns when its last service is sent.
    pub(super) fn deployment(&self, flags: &ComposeDeployment) -> StackDeploy {
        StackDeploy {
            build: flags.build,
            send: flags.send.clone(),
            from: flags.from,
            resolve_image: match flags.pull {
                PullPolicy::Always => ResolveImage::Always,
                PullPolicy::Missing => ResolveImage::Changed,
                PullPolicy::Never => ResolveImage::Never,
            },
            rollout: StackRollout {
                prune: flags.remove_orphans,
                with_registry_auth: flags.with_registry_auth,
                data: flags.data.clone(),
                ..self.rollout()
            },
            ..self.plain_deployment()
        }
    }

    pub(super) fn plain_deployment(&self) -> StackDeploy {
        StackDeploy {
            stack: self.name.clone(),
            files: self.files.clone(),
            build: false,
            send: None,
            from: SendFrom { from: None },
            resolve_image: ResolveImage::Changed,
            take_over: None,
            rollout: self.rollout(),
        }
    }

    pub(super) fn rollout(&self) -> StackRollout {
        StackRollout {
            dry_run: false,
            timeout: PATIENCE.as_secs().cast_signed() * 1_000_000_000,
            detach: true,
            prune: false,
            quiet: self.is_quiet,
            with_registry_auth: false,
            data: DataConsents::default(),
        }
    }
}

/// The services to deploy. `None` stands for all.
pub(super) fn selection(
    project: &Project,
    named: &[String],
    no_deps: bool,
) -> CliResult<Option<BTreeSet<String>>> {
    if named.is_empty() {
        Ok(None)
    } else if no_deps {
        Ok(Some(named.iter().cloned().collect()))
    } else {
        Ok(Some(with_dependencies(&project.needs()?, named)))
    }
}

fn set_scale(project: &mut Project, flag: &str) -> CliResult<()> {
    let parts =
        flag.split_once('=').and_then(|(key, count)| Some((key, count.parse::<u32>().ok()?)));
    let invalid = || CliError::usage(format!("invalid --scale {flag:?}: expected SERVICE=NUMBER"));
    let (service, count) = parts.ok_or_else(invalid)?;
    let definition = project.definition(service);
    if definition.is_null() {
        return Err(no_such_service(service));
    }
    // A new `deploy.replicas` would make it a service that was written for a cluster.
    let mut edit = json!({ "scale": count });
    if !definition["deploy"]["replicas"].is_null() {
        edit["deploy"] = json!({ "replicas": count });
    }
    project.edit(service, edit);
    Ok(())
}

/// A failed test run must not start again while the other services are being stopped.
fn forbid_restarts(project: &mut Project, service: &str) {
    let definition = project.definition(service);
    let restart = &definition["restart"];
    if (restart.is_null() || restart == "no") && definition["deploy"]["restart_policy"].is_null() {
        project.edit(service, json!({ "deploy": { "restart_policy": { "condition": "none" } } }));
    }
}
