//! The labels by which a service's replicas follow its load.
use crate::{
    HTTP_HOST_LABEL, HTTP_PORTS_LABEL, Mode, ServiceOptions, docker, host_mode_ports, is_proxied,
    publishes_ports, requested_ports, uses_vip,
};
pub use shoal_labels::SCALE_CPU as SCALE_CPU_LABEL;
use shoal_labels::{
    InvalidValue, SCALE_DOWN_AFTER as DOWN_AFTER, SCALE_MAX as MAX, SCALE_MIN as MIN,
    SCALE_REQUESTS as REQUESTS, WAIT, parse_integer, parse_time, read,
};
use std::time::Duration;

const KNOWN: [&str; 5] = [MIN, MAX, REQUESTS, SCALE_CPU_LABEL, DOWN_AFTER];
const TCP: u8 = 6;

/// Maximum number of replicas of one service.
pub const MAX_REPLICAS: u64 = shoal_labels::MAX_REPLICAS as u64;
/// The time for which Kubernetes' autoscaler waits, too.
const DEFAULT_DOWN_AFTER: Duration = Duration::from_secs(300);
/// Nodes report open connections once a second, and a late report must not stop a task in use.
const MIN_TCP_DOWN_AFTER: Duration = Duration::from_secs(5);

/// How a service's replicas follow its load.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Scaling {
    /// Fewest replicas.
    pub min: u64,
    /// Most replicas; at least 1.
    pub max: u64,
    /// Requests that each task is to have in progress, on average.
    pub requests: Option<f64>,
    /// Thousandths of a CPU that each task is to use.
    pub millicores: Option<u64>,
    /// How long fewer replicas must have been enough before the others go.
    pub down_after: Duration,
}

/// Why a label for scaling is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScalingError {
    /// The value does not have the label's type.
    #[error(transparent)]
    Type(#[from] InvalidValue),
    /// The value has another form, or cannot work with this service.
    #[error("label {label}: {reason}")]
    Unusable {
        /// The label's name.
        label: String,
        /// What is wrong, and how to fix it.
        reason: String,
    },
}

fn refuse<T>(label: &str, reason: impl Into<String>) -> Result<T, ScalingError> {
    Err(ScalingError::Unusable { label: label.to_owned(), reason: reason.into() })
}

fn is_ours(label: &&String) -> bool {
    KNOWN.contains(&label.as_str())
}

impl Scaling {
    /// That of a stored service. Labels that a manager of another version has accepted, and that this one
    /// would refuse, have no effect.
    pub fn of(spec: &docker::ServiceSpec) -> Option<Scaling> {
        spec.labels.as_ref()?.keys().find(is_ours)?;
        Scaling::parse(spec).ok()?
    }

    /// Reads and checks the labels. `None`: the service has none.
    ///
    /// # Errors
    /// With the first label that is wrong, or that cannot work with this service.
    pub fn parse(spec: &docker::ServiceSpec) -> Result<Option<Scaling>, ScalingError> {
        let ours = spec.labels.iter().flatten().map(|(label, _)| label).filter(is_ours);
        let Some(first) = ours.min() else { return Ok(None) };
        let mode = Mode::of(spec);
        if !matches!(mode, Mode::Replicated { .. }) {
            return refuse(first, format!("a {} service has no replicas to scale", mode.as_str()));
        }
        let scaling = Scaling::read(spec)?;
        scaling.check_against(spec)?;
        Ok(Some(scaling))
    }

    fn read(spec: &docker::ServiceSpec) -> Result<Scaling, ScalingError> {
        let min: u64 = read(&spec.labels, MIN, parse_integer)?.unwrap_or(1);
        let max: Option<u64> = read(&spec.labels, MAX, parse_integer)?;
        let allowed = "the requests that a task should have in progress, such as 10 or 0.7";
        let requests = value(spec, REQUESTS, allowed, |text| {
            text.parse().ok().filter(|requests| (0.01..=1e6).contains(requests))
        })?;
        let allowed = "whole per cent of one CPU as in `docker stats`, such as 70% or 150%";
        let millicores = value(spec, SCALE_CPU_LABEL, allowed, |text| {
            let per_cent: u16 = text.strip_suffix('%')?.trim_end().parse().ok()?;
            (per_cent > 0).then_some(u64::from(per_cent) * 10)
        })?;
        let down_after = read(&spec.labels, DOWN_AFTER, parse_time)?;
        let has_target = requests.is_some() || millicores.is_some();
        let max = match max {
            Some(max) if max < min => {
                return refuse(MAX, format!("{max} is less than {MIN}, which is {min}"));
            }
            Some(max) if max > min.max(1) && !has_target => {
                let reason =
                    format!("add {REQUESTS} or {SCALE_CPU_LABEL}, which say when to scale");
                return refuse(MAX, reason);
            }
            Some(max) => max,
            None if min == 0 && !has_target => 1,
            None => return refuse(MAX, "it is missing: specify the maximum number of replicas"),
        };
        let down_after = down_after.unwrap_or(DEFAULT_DOWN_AFTER);
        Ok(Scaling { min, max, requests, millicores, down_after })
    }

    fn check_against(&self, spec: &docker::ServiceSpec) -> Result<(), ScalingError> {
        let has_proxy = is_proxied(spec);
        if self.requests.is_some() && !has_proxy {
            let remedy = format!("add {HTTP_PORTS_LABEL}, or a route by {HTTP_HOST_LABEL}");
            return refuse(REQUESTS, format!("only a proxy counts requests: {remedy}"));
        }
        if self.min == 0 {
            self.check_waking(spec, has_proxy)?;
        }
        if self.min == 0 && ServiceOptions::of(spec).canary.is_some() {
            return refuse(
                MIN,
                "a canary without a task gets no requests, so nothing would start one",
            );
        }
        if self.min == 0 && !uses_vip(spec) {
            return refuse(MIN, "with 0, a service needs a VIP, and endpoint mode dnsrr has none");
        }
        let limits =
            spec.task_template.as_ref().and_then(|t| t.resources.as_ref()?.limits.as_ref());
        let limit = limits.and_then(|limits| u64::try_from(limits.nano_cpus? / 1_000_000).ok());
        // The scaler's tolerance is a tenth, and a throttled task is measured a little below its limit.
        match self.millicores.zip(limit.filter(|limit| *limit > 0)) {
            Some((target, limit)) if target * 100 > limit * 85 => {
                let (limit, most) = (limit / 10, limit * 85 / 1_000);
                let reason = format!(
                    "its tasks are limited to {limit}% of a CPU, so they would never be far \
                     enough above this: specify at most {most}%"
                );
                refuse(SCALE_CPU_LABEL, reason)
            }
            _ => Ok(()),
        }
    }

    /// Checks that clients can wake the service, and keep it awake.
    fn check_waking(
        &self,
        spec: &docker::ServiceSpec,
        has_proxy: bool,
    ) -> Result<(), ScalingError> {
        if !connections_wait(spec) {
            if !has_proxy {
                let reason = format!(
                    "with 0, a client has to wait in a proxy or in the load balancer while a task \
                     starts: add {WAIT}, {HTTP_PORTS_LABEL}, or a route by {HTTP_HOST_LABEL}"
                );
                return refuse(MIN, reason);
            }
            if publishes_ports(spec) {
                let reason =
                    format!("with 0, published ports wake the service only if you add {WAIT}");
                return refuse(MIN, reason);
            }
        } else if self.down_after < MIN_TCP_DOWN_AFTER {
            return refuse(
                DOWN_AFTER,
                format!("with {WAIT}, specify at least {MIN_TCP_DOWN_AFTER:?}"),
            );
        }
        let has_udp = requested_ports(spec).iter().any(|port| port.protocol != TCP);
        if has_udp || !host_mode_ports(spec).is_empty() {
            return refuse(
                MIN,
                "with 0, published ports for UDP or in host mode would not wake the service",
            );
        }
        Ok(())
    }

    /// Whether it depends on what the proxies count.
    pub fn counts_requests(&self) -> bool {
        self.min == 0 || self.requests.is_some()
    }

    /// The nearest number of replicas that is allowed.
    pub fn bounded(&self, replicas: u64) -> u64 {
        replicas.clamp(self.min, self.max)
    }
}

fn value<T>(
    spec: &docker::ServiceSpec,
    label: &str,
    allowed: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ScalingError> {
    let Some(text) = spec.labels.as_ref().and_then(|all| all.get(label)) else { return Ok(None) };
    match read(text.trim()) {
        None => refuse(label, format!("{text:?} is not allowed; specify {allowed}")),
        value => Ok(value),
    }
}

/// Whether new TCP connections wait for a task of this service.
pub fn connections_wait(spec: &docker::ServiceSpec) -> bool {
    spec.labels.as_ref().is_some_and(|labels| labels.contains_key(WAIT))
}

fn has_published_ports(spec: &docker::ServiceSpec) -> bool {
    publishes_ports(spec) || !host_mode_ports(spec).is_empty()
}

/// The replicas of a replicated service; else 0.
pub fn replicas_of(spec: &docker::ServiceSpec) -> u64 {
    if let Mode::Replicated { replicas } = Mode::of(spec) { replicas } else { 0 }
}

/// Sets the replicas of a replicated service.
pub fn set_replicas(spec: &mut docker::ServiceSpec, replicas: u64) {
    let mode = spec.mode.get_or_insert_default();
    mode.replicated.get_or_insert_default().replicas = i64::try_from(replicas).ok();
}

/// The specification as it is stored in place of `present`. The replicas that a user gives are only those
/// with which scaling begins: clients send the same request for `service scale` as for the deployment of an
/// unchanged file, which must not undo the scaler's work.
pub fn with_scaled_replicas(
    present: Option<&docker::ServiceSpec>,
    mut spec: docker::ServiceSpec,
) -> docker::ServiceSpec {
    if let Some(scaling) = Scaling::of(&spec) {
        let scaled = present.filter(|present| Scaling::of(present).is_some());
        let replicas = scaling.bounded(replicas_of(scaled.unwrap_or(&spec)));
        set_replicas(&mut spec, replicas);
    }
    spec
}

/// What a user should know who gives this specification in place of `present`.
pub fn scaling_warnings(
    present: Option<&docker::ServiceSpec>,
    spec: &docker::ServiceSpec,
) -> Vec<String> {
    let Some(scaling) = Scaling::of(spec) else { return Vec::new() };
    let (name, asked) = (spec.name.as_deref().unwrap_or_default(), replicas_of(spec));
    let stored = replicas_of(&with_scaled_replicas(present, spec.clone()));
    // Clients send 1 where the user has given no number.
    let is_given = present.map_or(asked != 1, |present| asked != replicas_of(present));
    let ignored = (is_given && stored != asked).then(|| {
        format!(
            "the replicas of service {name} follow its load, and are {stored}, not {asked}: the \
             labels {MIN} and {MAX} limit them"
        )
    });
    let uncounted = (scaling.requests.is_some() && has_published_ports(spec)).then(|| {
        format!("label {REQUESTS}: requests at published ports do not go through a proxy, and are not counted")
    });
    ignored.into_iter().chain(uncounted).collect()
}

#[cfg(test)]
mod tests;
