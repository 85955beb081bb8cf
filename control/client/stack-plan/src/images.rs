//! Pins each image to the digest that its tag has now, as Docker's client does. So all nodes run the
//! same image, and a tag that has moved is rolled out.
use crate::{Cluster, Messages, Request, Spec as _, reference::ImageName};
use shoal_model::docker::{Platform, ServiceSpec};
use shoal_stackfile::IMAGE;
use std::collections::BTreeSet;

/// When tags are looked up at their registries.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Resolve {
    /// At each deployment.
    Always,
    /// If the file names another image than before.
    Changed,
    /// An image with an unchanged name keeps its digest.
    #[default]
    Never,
}

/// What the daemon has found out about an image's name.
#[derive(Clone, Debug)]
pub enum Lookup {
    /// A registry has it.
    Found {
        /// The digest of its manifest.
        digest: Option<String>,
        /// Empty if the manifest names none.
        platforms: Vec<Platform>,
    },
    /// It was built or loaded from an archive. The leader pins such an image by its id.
    Loaded,
    /// The lookup failed for this reason.
    Failed(String),
}

/// The image that a service gets.
pub struct Pinned {
    /// With a tag, and with a digest if one is known.
    pub image: String,
    /// `None` leaves the placement as it is.
    pub platforms: Option<Vec<Platform>>,
    /// Set if the lookup has failed.
    pub warning: Option<String>,
}

/// If the registry has failed, an unchanged tag keeps the digest of the `present` service, so that
/// its tasks stay.
pub fn pin(given: &str, lookup: Option<&Lookup>, present: Option<&ServiceSpec>) -> Pinned {
    let mut name = ImageName::parse(given).or_latest();
    let image = name.familiar();
    match lookup {
        None | Some(Lookup::Loaded) => Pinned { image, platforms: None, warning: None },
        Some(Lookup::Found { digest, platforms }) => {
            name.digest = name.digest.or_else(|| digest.clone());
            let platforms = (!platforms.is_empty()).then(|| platforms.clone());
            Pinned { image: name.familiar(), platforms, warning: None }
        }
        Some(Lookup::Failed(cause)) => match present.filter(|spec| is_pinned(spec, &name)) {
            Some(present) => Pinned {
                image: present.image().to_owned(),
                platforms: present.platforms().cloned(),
                warning: Some(format!(
                    "image {image} keeps its current digest, because the registry lookup failed: {cause}"
                )),
            },
            None => {
                let warning = format!(
                    "image {image} could not be accessed on a registry to record\nits digest. Each node \
                     will access {image} independently,\npossibly leading to different nodes running \
                     different\nversions of the image.\nCause: {cause}\n"
                );
                Pinned { image, platforms: None, warning: Some(warning) }
            }
        },
    }
}

/// Whether a service runs `name` with a digest.
fn is_pinned(spec: &ServiceSpec, name: &ImageName) -> bool {
    let pinned = ImageName::parse(spec.image());
    pinned.digest.is_some()
        && pinned.repository == name.repository
        && pinned.tag == name.tag
        && (name.digest.is_none() || name.digest == pinned.digest)
}

impl Request {
    /// The images whose digests the plan needs. It needs the cluster's services.
    pub fn images_to_look_up(&self, cluster: &Cluster) -> BTreeSet<&str> {
        let deployed = self.stack.services.iter().filter(|(key, _)| self.deploys(key));
        let specs = deployed.map(|(_, service)| &service.spec);
        let open = specs.filter(|spec| {
            self.resolve_for(spec) != Resolve::Never && self.image_donor(spec, cluster).is_none()
        });
        open.map(ServiceSpec::image).collect()
    }

    fn resolve_for(&self, spec: &ServiceSpec) -> Resolve {
        if self.made_images.contains(spec.image()) {
            Resolve::Never
        } else if self.refreshed_images.contains(spec.image()) {
            Resolve::Always
        } else {
            self.resolve
        }
    }

    /// The present specification, if the service keeps its image without a lookup.
    fn image_donor<'a>(&self, spec: &ServiceSpec, cluster: &'a Cluster) -> Option<&'a ServiceSpec> {
        cluster.spec_of(spec.name()).filter(|present| {
            self.resolve_for(spec) != Resolve::Always
                && spec.label(IMAGE).is_some_and(|image| present.label(IMAGE) == Some(image))
        })
    }
}

pub(crate) fn choose(
    request: &Request,
    cluster: &Cluster,
    spec: &mut ServiceSpec,
    messages: &mut Messages,
) {
    // The manager rejects a service without an image.
    if spec.image().is_empty() {
        return;
    }
    let pinned = match request.image_donor(spec, cluster) {
        Some(present) => {
            Pinned { platforms: present.platforms().cloned(), ..pin(present.image(), None, None) }
        }
        None => pin(spec.image(), cluster.lookups.get(spec.image()), cluster.spec_of(spec.name())),
    };
    spec.container_mut().image = Some(pinned.image);
    if let Some(platforms) = pinned.platforms {
        spec.set_platforms(platforms);
    }
    messages.warnings.extend(pinned.warning.map(|text| text.trim_end().replace('\n', " ")));
}

/// Lets a service run an image by another name than its file has.
pub fn rename(spec: &mut ServiceSpec, image: &str) {
    spec.container_mut().image = Some(image.to_owned());
    spec.set_label(IMAGE, image);
}
