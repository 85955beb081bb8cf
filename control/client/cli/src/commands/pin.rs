//! Pins the image of a service to the digest that its tag has now, as Docker's client does. So all
//! nodes run the same image, and a tag that has moved is rolled out.

use crate::{
    client::Client,
    error::CliError,
    reference::ImageName,
    text::{at, list},
};
use serde_json::{Value, json};
use shoal_model::{ErrorCode, docker::Platform, gojson};
use shoal_stack_plan::{Lookup, pin};

/// Gives the image of a specification a tag, and with `resolve` also its digest and platforms. If the
/// registry fails, an unchanged tag keeps those of the `present` service, so that its tasks stay.
pub(super) async fn image(
    client: &Client,
    spec: &mut Value,
    present: Option<&Value>,
    resolve: bool,
    login: Option<&str>,
) {
    let given = at(spec, "/TaskTemplate/ContainerSpec/Image");
    if given.is_empty() {
        return;
    }
    let lookup = if resolve { look_up(client, given, login).await } else { None };
    let present = present.and_then(|service| gojson::from_value(&service["Spec"]).ok());
    let pinned = pin(given, lookup.as_ref(), present.as_ref());
    spec["TaskTemplate"]["ContainerSpec"]["Image"] = pinned.image.into();
    if let Some(platforms) = pinned.platforms {
        spec["TaskTemplate"]["Placement"]["Platforms"] = json!(platforms);
    }
    if let Some(warning) = pinned.warning {
        eprintln!("{warning}");
    }
}

/// `None` for an invalid name. The daemon rejects its service, and says why.
pub(super) async fn look_up(client: &Client, given: &str, login: Option<&str>) -> Option<Lookup> {
    let image = ImageName::parse(given).or_latest().familiar();
    if !image.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./:@_-[]".contains(&byte)) {
        return None;
    }
    Some(match client.get_with::<Value>(&format!("/distribution/{image}/json"), login).await {
        Ok(found) => Lookup::Found {
            digest: found["Descriptor"]["digest"].as_str().map(str::to_owned),
            platforms: list(&found, "/Platforms").iter().map(platform).collect(),
        },
        Err(error) if error.is(ErrorCode::NoImageDigest) => Lookup::Loaded,
        Err(CliError::Daemon { message, .. }) => Lookup::Failed(message),
        Err(other) => Lookup::Failed(other.to_string()),
    })
}

/// A platform of an image as one of a placement. Nodes call `arm` by other names, such as `armv7l`,
/// so it is left open.
fn platform(of_image: &Value) -> Platform {
    let architecture = Some(at(of_image, "/architecture")).filter(|name| *name != "arm");
    Platform {
        architecture: architecture.map(str::to_owned),
        os: Some(at(of_image, "/os").to_owned()),
    }
}
