//! `compose build` and `compose pull`. Both leave images on the manager, where the next `up` finds them.
use super::{Target, files, up::selection};
use crate::{
    args::{ComposeBuild, ComposePull},
    commands::{
        messages::Shown,
        registry::pull_image,
        stack::{
            deploy::Choices,
            images::{self, MissingImages},
        },
    },
    error::{CliError, CliResult},
    reference::ImageName,
};
use serde_json::json;
use shoal_model::ErrorCode;
use std::collections::BTreeSet;

pub(super) async fn build(target: Target<'_>, args: ComposeBuild) -> CliResult<()> {
    let mut project = target.project.clone().ok_or_else(files::missing)?;
    if project.with_build().is_empty() {
        target.output.warn("no service has `build`");
        return Ok(());
    }
    let mut edit = json!({ "args": args.build_arg });
    for (key, is_set) in [("no_cache", args.no_cache), ("pull", args.pull)] {
        if is_set {
            edit[key] = true.into();
        }
    }
    for service in project.with_build().into_keys() {
        project.edit(&service, json!({ "build": edit }));
    }
    let choices = Choices {
        only: selection(&project, &args.services, !args.with_dependencies)?,
        missing_images: Some(MissingImages::Build),
        ..Choices::default()
    };
    let mut flags = target.plain_deployment();
    flags.build = true;
    flags.rollout.quiet |= args.quiet;
    let mut built = project.with_build();
    built.retain(|service, _| choices.deploys(service));
    let made =
        images::provide(target.client, &flags, &choices, &mut project, &target.output).await?;
    let made = made.iter().filter(|(service, _)| built.contains_key(*service));
    images::order(target.client, &target.name, made).await
}

pub(super) async fn pull(target: &Target<'_>, args: &ComposePull) -> CliResult<()> {
    let project = target.project()?;
    let only = selection(project, &args.services, !args.include_deps)?;
    let buildable = project.with_build();
    let built = BTreeSet::from_iter(buildable.keys().filter_map(|service| project.image(service)));
    let mut services = project.services();
    services.retain(|service| only.as_ref().is_none_or(|only| only.contains(service)));
    let mut images = BTreeSet::from_iter(services.iter().filter_map(|it| project.image(it)));
    images.retain(|image| !(args.ignore_buildable && built.contains(image)));
    let shown = if args.quiet || target.is_quiet { Shown::Nowhere } else { Shown::Output };
    let mut result = Ok(());
    for image in images {
        match pull_image(target.client, &ImageName::parse(&image), None, shown).await {
            Ok(()) => {}
            Err(CliError::Daemon { code: ErrorCode::RoleRequired, message, .. }) => {
                return Err(CliError::usage(format!(
                    "{message}\nA deployer gets new images with `shoal compose up --pull always`."
                )));
            }
            Err(error) if args.ignore_pull_failures || built.contains(&image) => {
                target.output.warn(format!("cannot pull {image}: {error}"));
            }
            Err(error) => {
                eprintln!("cannot pull {image}: {error}");
                result = Err(CliError::Silent(1));
            }
        }
    }
    result
}
