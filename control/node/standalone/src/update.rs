//! Changes limits and restart policy of existing containers (`docker update`).

use shoal_common::boxed;
use std::sync::Arc;

use shoal_model::docker::{ContainerUpdateBody, HostConfig, RestartPolicyNameEnum as PolicyName};

use crate::conversion::{check_resources, check_restart_policy, merge_update, set_resources};
use crate::error::StandaloneError;
use crate::life::is_of_task;
use crate::policy::Policy;
use crate::request::Request;
use crate::standalone::{Standalone, to_completion};

impl Standalone {
    /// Changes the limits and the restart policy of a container, at once if it runs. Returns
    /// warnings. Limits that the update does not name stay.
    ///
    /// # Errors
    /// If a limit is invalid, or contradicts one that stays.
    #[boxed]
    pub async fn update(
        &self,
        reference: &str,
        update: ContainerUpdateBody,
    ) -> Result<Vec<String>, StandaloneError> {
        let shared = Arc::clone(&self.shared);
        let info = shared.runtime.inspect(reference)?;
        if is_of_task(&info) {
            let name = &info.name;
            return Err(StandaloneError::Forbidden(format!(
                "container {name} belongs to a service: update the service"
            )));
        }
        let mut update = as_host_config(update)?;
        let warnings = shared.with_node(|node| check_resources(&mut update, node, true))?;
        to_completion(async move {
            let slot = shared.slot(&info.id);
            let mut request =
                Request::of(&shared.runtime.inspect(&info.id)?.spec)?.unwrap_or_default();
            let refuse = |reason: &str| {
                let id = &info.id;
                StandaloneError::Conflict(format!("Cannot update container {id}: {reason}"))
            };
            let policy = update.restart_policy.take();
            let policy = policy.filter(|p| !matches!(p.name, None | Some(PolicyName::EMPTY)));
            let host = &mut request.host_config;
            merge_update(host, update).map_err(refuse)?;
            if let Some(policy) = policy {
                let mut new = HostConfig { restart_policy: Some(policy), ..HostConfig::default() };
                check_restart_policy(&mut new)?;
                if host.auto_remove == Some(true) && Policy::of(&new) != Policy::No {
                    return Err(refuse(
                        "Restart policy cannot be updated because AutoRemove is enabled for the container",
                    ));
                }
                host.restart_policy = new.restart_policy;
            }
            let (policy, host) = (Policy::of(host), host.clone());
            let changed = shared.runtime.update(&info.id, move |spec| {
                set_resources(&host, spec);
                Request::edit(spec, |request| request.host_config = host);
            });
            changed.await?;
            slot.set_policy(policy);
            Ok(warnings)
        })
        .await
    }
}

/// An update has the fields of `HostConfig` that can be updated.
fn as_host_config(update: ContainerUpdateBody) -> Result<HostConfig, StandaloneError> {
    let fields = serde_json::to_value(update).and_then(serde_json::from_value);
    fields.map_err(|error| StandaloneError::Invalid(format!("invalid update: {error}")))
}
