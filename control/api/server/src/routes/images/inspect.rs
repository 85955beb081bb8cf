//! An image as `GET /images/{name}/json` returns it.
use super::{HAS_ONE_SIZE, blocking, ok};
use crate::{api_version::ApiVersion, context::ApiContext, error::Answer, times};
use serde_json::{Value, json};
use shoal_images::Image;
use std::path::PathBuf;

/// First API version in which `Config` has only the fields of images.
const HAS_IMAGE_CONFIG: ApiVersion = ApiVersion(1, 50);

pub(super) async fn inspect(ctx: &ApiContext, name: &str, version: ApiVersion) -> Answer {
    let name = name.to_owned();
    let find = move |images: &shoal_images::ImageStore| {
        let image = images.resolve(&name)?;
        let layers = images.layer_directories(&image);
        // An image from elsewhere may name a parent that this node has never had.
        let parent = parent(&image).filter(|parent| images.resolve(parent).is_ok());
        let parent = parent.map(str::to_owned);
        Ok((image, layers, parent))
    };
    let (image, layers, parent) = blocking(ctx, find).await?;
    let mut shown = describe(&image, &layers, version);
    if let Some(parent) = parent {
        shown["Parent"] = parent.into();
    }
    Ok(ok(shown))
}

/// Id of the image that an image was committed on.
pub(super) fn parent(image: &Image) -> Option<&str> {
    image.config_json["parent"].as_str().filter(|id| !id.is_empty())
}

/// The answer. `layers` are the directories with the layers' files, bottom first.
fn describe(image: &Image, layers: &[PathBuf], version: ApiVersion) -> Value {
    let config = &image.config_json;
    let text = |key: &str| config[key].as_str().unwrap_or_default();
    let mut shown = json!({
        "Id": image.id,
        "RepoTags": image.repo_tags,
        "RepoDigests": image.repo_digests,
        "Parent": "",
        "Comment": comment(config),
        "Created": image.created.clone().unwrap_or_else(|| times::ZERO.to_owned()),
        "DockerVersion": text("docker_version"),
        "Author": text("author"),
        "Config": complete(&config["config"], version),
        // Docker has dropped this field. Without it, docker-compose 1.29 (Debian 12's) stops and
        // renames a container that it replaces, and then fails.
        "ContainerConfig": { "Volumes": config["config"]["Volumes"] },
        "Architecture": text("architecture"),
        "Os": text("os"),
        "Size": image.size,
        "GraphDriver": { "Name": "overlay2", "Data": graph_data(layers) },
        "RootFS": { "Type": "layers", "Layers": image.layers },
        "Metadata": { "LastTagTime": image.last_tagged.as_deref().unwrap_or(times::ZERO) },
    });
    // Docker leaves them out if the image has none.
    for (key, value) in [("Variant", text("variant")), ("OsVersion", text("os.version"))] {
        if !value.is_empty() {
            shown[key] = value.into();
        }
    }
    if version < HAS_ONE_SIZE {
        shown["VirtualSize"] = image.size.into();
    }
    shown
}

/// Adds the empty fields that Docker's answer of this version has.
fn complete(config: &Value, version: ApiVersion) -> Value {
    let mut all = json!({
        "Cmd": null, "Entrypoint": null, "Env": null, "Labels": null, "OnBuild": null, "User": "",
        "Volumes": null, "WorkingDir": "",
    });
    if version < HAS_IMAGE_CONFIG {
        for key in ["AttachStderr", "AttachStdin", "AttachStdout", "OpenStdin", "StdinOnce", "Tty"]
        {
            all[key] = false.into();
        }
        for key in ["Domainname", "Hostname", "Image"] {
            all[key] = "".into();
        }
    }
    for (key, value) in config.as_object().into_iter().flatten() {
        all[key] = value.clone();
    }
    all
}

/// The directories of the layers, as the overlay file system gets them.
fn graph_data(layers: &[PathBuf]) -> Value {
    let Some((top, lower)) = layers.split_last() else { return Value::Null };
    let mut data = json!({ "UpperDir": top });
    if !lower.is_empty() {
        let lower = lower.iter().rev().map(|path| path.display().to_string());
        data["LowerDir"] = lower.collect::<Vec<_>>().join(":").into();
    }
    data
}

/// Docker's comment of an image: its own, else that of its last step.
fn comment(config: &Value) -> &str {
    let last = config["history"].as_array().and_then(|steps| steps.last());
    let own = config["comment"].as_str().filter(|text| !text.is_empty());
    own.or_else(|| last?["comment"].as_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests;
