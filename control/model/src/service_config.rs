//! A service's labels as typed settings. The state parses them once for each specification.
use crate::{
    OptionError, Scaling, ScalingError, ScheduleRequest, Service, ServiceOptions, Tolerance,
    backups::{BackupLabelError, BackupPolicy},
    docker::ServiceSpec,
    key::IdKey,
    scrapes::{InvalidEndpoint, MetricsEndpoint},
    standby,
};
use shoal_labels::{Failover, InvalidValue, START_TIMEOUT, VERIFY, parse_time, read};
use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

static PLAIN: LazyLock<ServiceConfig> = LazyLock::new(ServiceConfig::default);

/// The settings of one version of a service.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ServiceConfig {
    /// Balancing, policy and readiness checks.
    pub traffic: ServiceOptions,
    /// Set if its replicas follow its load.
    pub scaling: Option<Scaling>,
    /// Set if its updates are verified.
    pub tolerance: Option<Tolerance>,
    /// Set if Prometheus scrapes its tasks.
    pub metrics: Option<MetricsEndpoint>,
    /// Set if it runs at certain times.
    pub schedule: Option<ScheduleRequest>,
    /// Set if its volumes are backed up.
    pub backups: Option<BackupPolicy>,
    /// Set if a second node keeps a copy of its volumes.
    pub standby: Option<standby::Policy>,
}

/// Why a service's labels are rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    /// A value does not have its label's type.
    #[error(transparent)]
    Type(#[from] InvalidValue),
    /// A value has the wrong form, or a label lacks another one.
    #[error(transparent)]
    Option(#[from] OptionError),
    /// The service cannot scale like that.
    #[error(transparent)]
    Scaling(#[from] ScalingError),
    /// The metrics label is invalid.
    #[error(transparent)]
    Metrics(#[from] InvalidEndpoint),
    /// A label for backups is invalid.
    #[error(transparent)]
    Backups(#[from] BackupLabelError),
    /// A label for a standby is invalid.
    #[error(transparent)]
    Standby(#[from] standby::PolicyError),
    /// A job asks for verified updates.
    #[error("label {VERIFY}: a job is not updated in steps")]
    VerifiedJob,
}

impl ServiceConfig {
    /// Parses the labels of a specification that a user submits.
    ///
    /// # Errors
    /// With the first label that is invalid, or that cannot work with this service.
    pub fn parse(spec: &ServiceSpec) -> Result<ServiceConfig, ConfigError> {
        let config = ServiceConfig {
            traffic: ServiceOptions::parse(spec.labels.iter().flatten())?,
            metrics: MetricsEndpoint::of(spec)?,
            scaling: Scaling::parse(spec)?,
            tolerance: Tolerance::of(spec)?,
            schedule: ScheduleRequest::of(spec),
            backups: BackupPolicy::parse(&spec.labels)?,
            standby: standby::Policy::parse(&spec.labels)?,
        };
        // Only validated here, because their readers have no access to the state.
        Failover::read(&spec.labels)?;
        read(&spec.labels, START_TIMEOUT, parse_time)?;
        Ok(config)
    }

    /// Another version may have accepted a label that this one rejects. That must not stop the
    /// state from opening, or the other labels from working.
    fn of_stored(spec: &ServiceSpec) -> ServiceConfig {
        ServiceConfig {
            traffic: ServiceOptions::of(spec),
            scaling: Scaling::of(spec),
            tolerance: Tolerance::of(spec).ok().flatten(),
            metrics: MetricsEndpoint::of(spec).ok().flatten(),
            schedule: ScheduleRequest::of(spec),
            backups: BackupPolicy::of_accepted(&spec.labels).ok().flatten(),
            standby: standby::Policy::parse(&spec.labels).ok().flatten(),
        }
    }
}

/// The settings of the stored services. Most services have none, and take no memory here.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct ServiceConfigs(BTreeMap<IdKey, Arc<ServiceConfig>>);

impl ServiceConfigs {
    pub(crate) fn get(&self, id: &str) -> &ServiceConfig {
        self.0.get(&id.into()).map_or(&*PLAIN, Arc::as_ref)
    }

    pub(crate) fn update(&mut self, old: Option<&Service>, new: &Service) {
        if old.is_some_and(|old| old.spec == new.spec) {
            return;
        }
        let config = ServiceConfig::of_stored(&new.spec);
        if config == *PLAIN {
            self.remove(&new.id);
        } else {
            self.0.insert(new.id.as_str().into(), Arc::new(config));
        }
    }

    pub(crate) fn remove(&mut self, id: &str) {
        self.0.remove(&id.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Object, ObjectKind, State, Timestamp};

    fn spec(labels: &[(&str, &str)]) -> ServiceSpec {
        let labels = labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        let name = Some("web".to_owned());
        ServiceSpec { name, labels: Some(labels.collect()), ..ServiceSpec::default() }
    }

    fn apply(state: &mut State, change: Change) {
        state.apply(state.version + 1, Timestamp::default(), vec![change]).unwrap();
    }

    fn store(state: &mut State, labels: &[(&str, &str)]) {
        let mut service = Service::new("id".to_owned(), spec(labels), Timestamp::default());
        if let Some(present) = state.services.get("id") {
            service.meta = present.meta;
        }
        apply(state, Change::Put(Object::Service(Arc::new(service))));
    }

    #[test]
    fn the_settings_follow_each_version_and_survive_a_snapshot() {
        let mut state = State::default();
        store(&mut state, &[("shoal.lb.wait", "5s")]);
        assert_eq!(state.service_config("id").traffic.wait_seconds, Some(5));
        store(&mut state, &[]);
        assert_eq!(*state.service_config("id"), ServiceConfig::default());
        store(&mut state, &[("shoal.lb.wait", "9s"), ("shoal.metrics", "unreadable")]);
        let restored: State = serde_json::from_slice(&serde_json::to_vec(&state).unwrap()).unwrap();
        assert_eq!(restored.service_config("id").traffic.wait_seconds, Some(9));
        apply(&mut state, Change::Delete(ObjectKind::Service, "id".to_owned()));
        assert_eq!(*state.service_config("id"), ServiceConfig::default());
    }

    #[test]
    fn a_stored_retention_that_is_unreadable_keeps_the_backups_and_all_snapshots() {
        let labels = [("shoal.backup", "@daily"), ("shoal.backup.keep", "decades=2")];
        assert!(matches!(ServiceConfig::parse(&spec(&labels)), Err(ConfigError::Backups(_))));
        let mut state = State::default();
        store(&mut state, &labels);
        assert_eq!(state.service_config("id").backups.as_ref().unwrap().keep, Some(Vec::new()));
    }

    #[test]
    fn an_invalid_label_is_rejected_by_name() {
        for label in [
            "failover",
            "start.timeout",
            "lb.wait",
            "scale.max",
            "update.verify",
            "metrics",
            "standby",
        ] {
            let label = format!("shoal.{label}");
            let error = ServiceConfig::parse(&spec(&[(&label, "soon")])).unwrap_err().to_string();
            assert!(error.starts_with(&format!("label {label}: \"soon\"")), "{error}");
        }
    }
}
