//! Creates or updates one service of a stack.

use super::{Output, facts};
use crate::{
    client::Client,
    credentials::Credentials,
    error::{CliError, CliResult},
    text::{escape, list},
};
use serde_json::Value;
use shoal_model::{ErrorCode, ServiceOptions, docker::ServiceSpec};
use shoal_stack_plan::{LiveService, Spec as _};
use shoal_stackfile::TypedStack;
use std::collections::{BTreeMap, BTreeSet};

/// The `X-Registry-Auth` headers for a stack.
#[derive(Default)]
pub(crate) struct Logins {
    /// By the image's name in the file.
    of_images: BTreeMap<String, Option<String>>,
    of_services: BTreeMap<String, String>,
}

pub(crate) struct Submission<'a> {
    pub(crate) spec: &'a ServiceSpec,
    /// The service as the plan has seen it.
    pub(crate) present: Option<&'a LiveService>,
    /// The services that this deployment has not sent yet.
    pub(crate) pending: &'a BTreeSet<&'a str>,
    pub(crate) logins: &'a Logins,
}

impl Logins {
    pub(crate) fn read(client: &Client, stack: &TypedStack, are_wanted: bool) -> CliResult<Logins> {
        let mut logins = Logins::default();
        if !are_wanted {
            return Ok(logins);
        }
        for spec in stack.services.values().map(|service| &service.spec) {
            let image = spec.image();
            if !logins.of_images.contains_key(image) {
                let header = Credentials::new(client.settings()).header_for(image)?;
                logins.of_images.insert(image.to_owned(), header);
            }
            if let Some(header) = &logins.of_images[image] {
                logins.of_services.insert(spec.name().to_owned(), header.clone());
            }
        }
        Ok(logins)
    }

    /// Gives a job of `compose run` the login of its service.
    pub(super) fn share(&mut self, service: &str, job: &str) {
        if let Some(header) = self.of_services.get(service).cloned() {
            self.of_services.insert(job.to_owned(), header);
        }
    }

    pub(super) fn of_image(&self, image: &str) -> Option<&str> {
        self.of_images.get(image)?.as_deref()
    }

    pub(super) fn by_service(&self) -> BTreeMap<String, String> {
        self.of_services.clone()
    }
}

impl Submission<'_> {
    pub(crate) async fn send(&self, client: &Client, output: &Output) -> CliResult<()> {
        let name = self.spec.name();
        let response = if let Some(present) = self.present {
            output.service_step(name, format!("Updating service {name} (id: {})", present.id));
            self.update(client, present).await?
        } else {
            output.service_step(name, format!("Creating service {name}"));
            self.post(client, "/services/create".to_owned()).await?
        };
        for warning in list(&response, "/Warnings").iter().filter_map(Value::as_str) {
            output.warn_of_service(name, warning.trim_start_matches("WARNING: "));
        }
        Ok(())
    }

    async fn update(&self, client: &Client, planned: &LiveService) -> CliResult<Value> {
        let path = |version| format!("/services/{}/update?version={version}", planned.id);
        match self.post(client, path(planned.version)).await {
            Err(error) if error.is(ErrorCode::OutOfSequence) => {}
            result => return result,
        }
        // It may have been scaled while this deployment waited for other services.
        let current = facts::service(client, &planned.id).await?;
        let current = current.ok_or_else(|| CliError::io(self.spec.name(), "it was removed"))?;
        if current.spec.mounts() != planned.spec.mounts() {
            let text = "its mounts were changed during this deployment. Repeat the command";
            return Err(CliError::io(self.spec.name(), text));
        }
        self.post(client, path(current.version)).await
    }

    async fn post(&self, client: &Client, mut path: String) -> CliResult<Value> {
        let pending = self.named_by_labels();
        if !pending.is_empty() {
            let separator = if self.present.is_some() { '&' } else { '?' };
            path = format!("{path}{separator}pending={}", escape(&pending.join(",")));
        }
        let login = self.logins.of_services.get(self.spec.name());
        client.post_with(&path, self.spec, login.map(String::as_str)).await
    }

    /// The pending services that the labels name, since a large stack would not fit in a URL.
    fn named_by_labels(&self) -> Vec<String> {
        // The daemon reports invalid labels.
        let Ok(options) = ServiceOptions::parse(self.spec.labels.iter().flatten()) else {
            return Vec::new();
        };
        let named =
            BTreeSet::from_iter(options.named().flat_map(|(_, name)| options.candidates(name)));
        named.into_iter().filter(|name| self.pending.contains(name.as_str())).collect()
    }
}
