//! Creates containers on request.

use std::sync::Arc;

use shoal_common::{boxed, short_id, spawn_blocking};
use shoal_container_spec::expand_log_tag;
use shoal_containers::{ContainerSpec, RuntimeError, new_id};
use shoal_images::{Image, host_architecture};
use shoal_model::{docker, gojson};

use crate::conversion::{NetworkMode, convert};
use crate::error::StandaloneError;
use crate::image::inherit;
use crate::names;
use crate::request::Request;
use crate::standalone::{Shared, Standalone, to_completion};

/// A container that was created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Created {
    /// Its id, 64 hex digits.
    pub id: String,
    /// What the client should know of it, such as limits that this host lacks.
    pub warnings: Vec<String>,
}

impl Standalone {
    /// Creates a container. Without a name it gets a random one. Starts no process.
    ///
    /// # Errors
    /// If the image does not exist, the name is taken, or a field is invalid or not supported.
    #[boxed]
    pub async fn create(
        &self,
        name: Option<&str>,
        request: docker::ContainerCreateBody,
    ) -> Result<Created, StandaloneError> {
        self.create_with(name, request, false).await
    }

    /// Creates a container as [`Standalone::create`] does. With `flat_read_only`, its read-only binds
    /// leave the mounts below them writable, as clients of an API before 1.44 expect.
    ///
    /// # Errors
    /// Those of [`Standalone::create`].
    #[boxed]
    pub async fn create_with(
        &self,
        name: Option<&str>,
        request: docker::ContainerCreateBody,
        flat_read_only: bool,
    ) -> Result<Created, StandaloneError> {
        let request = Request { flat_read_only, gives_routes: true, ..Request::new(request) };
        let name = name.filter(|name| !name.is_empty()).map(names::check).transpose()?;
        let (shared, name) = (Arc::clone(&self.shared), name.map(str::to_owned));
        to_completion(async move { shared.create(name, request).await }).await
    }
}

impl Shared {
    async fn create(
        &self,
        name: Option<String>,
        mut request: Request,
    ) -> Result<Created, StandaloneError> {
        let id = new_id();
        let converted = self.with_node(|node| convert(&id, &mut request, node));
        let (mut spec, mut warnings) = converted?;
        let reference = request.config.image.clone().unwrap_or_default();
        let image = self.image(reference.clone()).await?;
        warnings.extend(architecture_warning(&image));
        let defaults = gojson::from_value(&image.config_json["config"]).map_err(|error| {
            StandaloneError::Internal(format!(
                "the configuration of image {reference} is damaged: {error}"
            ))
        })?;
        let has_ports = !matches!(NetworkMode::of(&request), NetworkMode::Container(_));
        inherit(&mut request.config, defaults, has_ports)?;
        if NetworkMode::of(&request) != NetworkMode::Host {
            let published = crate::ports::published(&request.config, &request.host_config)?;
            if !published.is_empty() {
                warnings.extend(self.unreachable_ports(&request).await);
            }
            let fixed = published.into_iter().filter(|port| !port.is_range());
            let fixed = Vec::from_iter(fixed.map(|port| port.binding));
            warnings.extend(self.plane.ports_left_out(&fixed));
        }
        warnings.extend(self.ignored_options(&request).await);
        warnings.extend(self.check_routes(&spec.labels, &request)?);
        spec.image = reference;
        spec.entrypoint = Some(request.config.entrypoint.clone().unwrap_or_default());
        spec.command = Some(request.config.cmd.clone().unwrap_or_default());
        spec.request = Some(request.to_json());
        self.store(name, spec).await?;
        Ok(Created { id, warnings })
    }

    async fn image(&self, reference: String) -> Result<Image, StandaloneError> {
        let images = Arc::clone(&self.images);
        match spawn_blocking(move || images.resolve(&reference)).await {
            Ok(image) => Ok(image?),
            Err(error) => Err(StandaloneError::Internal(format!("cannot read an image: {error}"))),
        }
    }

    /// Creates the container under this name, or under the first random name that is free.
    async fn store(
        &self,
        name: Option<String>,
        spec: ContainerSpec,
    ) -> Result<(), StandaloneError> {
        if let Some(name) = name {
            return self.create_as(name, spec).await;
        }
        for attempt in 0..names::ATTEMPTS {
            let name = names::random(attempt);
            if self.runtime.inspect(&name).is_ok() {
                continue;
            }
            match self.create_as(name, spec.clone()).await {
                // Another request was faster.
                Err(StandaloneError::Runtime(RuntimeError::NameTaken { .. })) => {}
                other => return other,
            }
        }
        self.create_as(short_id(&spec.id).to_owned(), spec).await
    }

    async fn create_as(&self, name: String, spec: ContainerSpec) -> Result<(), StandaloneError> {
        let mut spec = ContainerSpec { name, ..spec };
        expand_log_tag(&mut spec, &self.runtime, &self.hostname).await?;
        self.runtime.create(spec).await?;
        Ok(())
    }
}

/// A warning if the image was made for another architecture.
fn architecture_warning(image: &Image) -> Option<String> {
    let (own, found) = (host_architecture(), image.config.architecture().to_string());
    (own != found).then(|| {
        format!(
            "The requested image's platform (linux/{found}) does not match the detected host platform (linux/{own}) and no specific platform was requested"
        )
    })
}
