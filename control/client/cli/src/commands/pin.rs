//! Pins the image of a service to the digest that its tag has now, as Docker's client does. So all
//! nodes run the same image, and a tag that has moved is rolled out.

use crate::{
    client::Client,
    error::CliError,
    reference::ImageName,
    text::{at, list},
};
use serde_json::{Value, json};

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
    let mut name = ImageName::parse(given).or_latest();
    let (image, template) = (name.familiar(), &mut spec["TaskTemplate"]);
    // The daemon refuses such a name, and says why.
    let fits_in_path = image.bytes().all(|b| b.is_ascii_alphanumeric() || b"./:@_-[]".contains(&b));
    if resolve && fits_in_path {
        match client.get_with::<Value>(&format!("/distribution/{image}/json"), login).await {
            Ok(found) => {
                let digest = found["Descriptor"]["digest"].as_str().map(str::to_owned);
                name.digest = name.digest.or(digest);
                let platforms: Vec<Value> =
                    list(&found, "/Platforms").iter().map(platform).collect();
                if !platforms.is_empty() {
                    template["Placement"]["Platforms"] = platforms.into();
                }
            }
            // The leader pins a loaded image by its id.
            Err(CliError::Daemon { message, .. }) if message.contains("loaded from an archive") => {
            }
            Err(error) => {
                let cause = match error {
                    CliError::Daemon { message, .. } => message,
                    other => other.to_string(),
                };
                let before =
                    present.map_or(&Value::Null, |service| &service["Spec"]["TaskTemplate"]);
                if let Some(pinned) = pinned_in(before, &name) {
                    eprintln!(
                        "image {image} keeps its current digest, because the registry lookup failed: {cause}"
                    );
                    name = pinned;
                    template["Placement"]["Platforms"] = before["Placement"]["Platforms"].clone();
                } else {
                    eprintln!(
                        "image {image} could not be accessed on a registry to record\nits digest. Each node \
                         will access {image} independently,\npossibly leading to different nodes running \
                         different\nversions of the image.\nCause: {cause}\n"
                    );
                }
            }
        }
    }
    template["ContainerSpec"]["Image"] = name.familiar().into();
}

/// The image of a task template, if it is `name` with a digest.
fn pinned_in(template: &Value, name: &ImageName) -> Option<ImageName> {
    let pinned = ImageName::parse(at(template, "/ContainerSpec/Image"));
    let digest = pinned.digest.as_ref()?;
    let is_same = pinned.repository == name.repository
        && pinned.tag == name.tag
        && name.digest.as_ref().is_none_or(|wanted| wanted == digest);
    is_same.then_some(pinned)
}

/// A platform of an image as one of a placement. Nodes call `arm` by other names, such as `armv7l`,
/// so it is left open.
fn platform(of_image: &Value) -> Value {
    let architecture = Some(at(of_image, "/architecture")).filter(|name| *name != "arm");
    json!({ "Architecture": architecture, "OS": at(of_image, "/os") })
}
