//! The log driver of a container, and the tag of its entries.

use shoal_common::boxed;
use shoal_containers::{ContainerSpec, LogConfig, Runtime};
use shoal_model::docker;
use shoal_template::{LogContext, expand_tag};

use crate::error::SpecError;

/// Converts a service's log driver. Without a name, the node's default is used.
///
/// # Errors
/// If the driver or one of its options is unknown or invalid.
pub fn service_log(driver: &docker::TaskSpecLogDriver) -> Result<LogConfig, SpecError> {
    let options = driver.options.clone().into_iter().flatten().collect();
    LogConfig::parse(driver.name.as_deref().unwrap_or_default(), options)
        .map_err(SpecError::Invalid)
}

/// Expands the tag of a container's log entries, which may be one of the node's default options. It
/// may be a template over the container's properties. `hostname` is the node's.
///
/// # Errors
/// If the template is invalid, or the image does not exist.
#[boxed]
pub async fn expand_log_tag(
    spec: &mut ContainerSpec,
    runtime: &Runtime,
    hostname: &str,
) -> Result<(), SpecError> {
    runtime.defaults().apply(spec)?;
    let Some(template) = spec.log.tag.clone().filter(|tag| tag.contains("{{")) else {
        return Ok(());
    };
    let resolved = runtime.resolve(spec.clone()).await?;
    let log = LogContext {
        id: spec.id.clone(),
        name: spec.name.clone(),
        image_id: resolved.image_id,
        image: spec.image.clone(),
        command: resolved.command.join(" "),
        hostname: hostname.to_owned(),
        labels: spec.labels.clone(),
    };
    let tag = expand_tag(&template, log).map_err(|error| SpecError::Invalid(error.to_string()))?;
    spec.log.tag = Some(tag);
    Ok(())
}
