//! The other options of an init with `--force-new-cluster`: each is applied or refused.
//!
//! Clients send their defaults for options that the user has left out. So a default changes nothing,
//! and a cluster that is locked stays so.

use super::{Member, Membership, errors::unknown};
use crate::addresses::{CONTROL_PORT, data_path, listen, listen_for};
use serde_json::Value;
use shoal_model::{
    Availability, Cluster, ControlCall, ControlError, ErrorKind, Rotations, State,
    docker::{self, NodeSpecAvailabilityEnum, NodeSpecRoleEnum},
};

/// The prefix length of subnets that clients send by default.
const DEFAULT_SUBNET_SIZE: u32 = 24;
/// How often a change is tried if the new leader writes to its object meanwhile.
const MAX_TRIES: usize = 5;

impl Membership {
    /// Refuses other values for what is fixed once a node is in a cluster.
    pub(super) async fn check_unchanged(
        &self,
        member: &Member,
        request: &docker::SwarmInitRequest,
    ) -> Result<(), ControlError> {
        let (links, record) = (&self.host.links, &member.record);
        let cluster = member.manager().and_then(|m| m.store().read(|state| state.cluster.clone()));
        let mut changed = changed_networks(request, record.data_path_port, cluster.as_ref());
        let asked = listen(links, request.listen_addr.as_deref().unwrap_or_default()).await?;
        let is_default = asked.ip().is_unspecified() && asked.port() == CONTROL_PORT;
        if !is_default && listen_for(record.advertise.ip(), asked) != member.listen() {
            changed.push("--listen-addr");
        }
        if let Some(text) = request.data_path_addr.as_deref().filter(|text| !text.is_empty())
            && data_path(links, text, member.listen()).await?
                != (record.data_path, record.public_port)
        {
            changed.push("--data-path-addr");
        }
        if changed.is_empty() {
            return Ok(());
        }
        let text = format!(
            "--force-new-cluster keeps the addresses of the cluster and of this node: leave out {}",
            changed.join(", ")
        );
        Err(ControlError::new(ErrorKind::InvalidArgument, text))
    }

    /// Applies the settings to the recovered cluster, and the availability to this node.
    pub(super) async fn apply_options(
        &self,
        node_id: &str,
        asked: &docker::SwarmSpec,
        availability: Availability,
    ) -> Result<(), ControlError> {
        let settings = |state: &State| {
            let Some(cluster) = &state.cluster else { return Ok(None) };
            let spec = with_settings(&cluster.spec, asked).map_err(|e| unknown(e.into()))?;
            let (version, rotate) = (cluster.meta.version, Rotations::default());
            let is_changed = spec != cluster.spec;
            Ok(is_changed.then(|| ControlCall::UpdateSwarm { version, spec: spec.into(), rotate }))
        };
        let node = |state: &State| {
            let availability = match availability {
                Availability::Active => return Ok(None),
                Availability::Pause => NodeSpecAvailabilityEnum::PAUSE,
                Availability::Drain => NodeSpecAvailabilityEnum::DRAIN,
            };
            Ok(state.nodes.get(node_id).map(|node| ControlCall::UpdateNode {
                id: node.id.clone(),
                version: node.meta.version,
                spec: docker::NodeSpec {
                    name: Some(node.name.clone()),
                    labels: Some(node.labels.clone().into_iter().collect()),
                    role: Some(NodeSpecRoleEnum::MANAGER),
                    availability: Some(availability),
                },
            }))
        };
        let applied = async { self.change(settings).await.and(self.change(node).await) };
        applied.await.map_err(|error| {
            let text = format!(
                "the cluster is recovered, but the other options are not applied: {error}; pass \
                 them to `swarm update` and `node update`"
            );
            ControlError::new(error.kind, text)
        })
    }

    /// Makes the call that `call` derives from the state, if any.
    async fn change(
        &self,
        call: impl Fn(&State) -> Result<Option<ControlCall>, ControlError>,
    ) -> Result<(), ControlError> {
        let manager = self.manager()?;
        let mut done = Ok(());
        for _ in 0..MAX_TRIES {
            let Some(call) = manager.store().read(&call)? else { return Ok(()) };
            done = manager.control().call(call).await.map(drop);
            if !done.as_ref().is_err_and(ControlError::is_out_of_sequence) {
                break;
            }
        }
        done
    }
}

/// The options by which a request asks for other networks than the cluster has.
fn changed_networks(
    request: &docker::SwarmInitRequest,
    port: u16,
    cluster: Option<&Cluster>,
) -> Vec<&'static str> {
    let pools = cluster.map(|c| Vec::from_iter(c.address_pools.iter().map(ToString::to_string)));
    let size = cluster.map_or(DEFAULT_SUBNET_SIZE, |cluster| cluster.subnet_size.into());
    let asked_pools = request.default_addr_pool.as_ref().filter(|asked| !asked.is_empty());
    let options = [
        (
            "--data-path-port",
            request.data_path_port.is_some_and(|p| ![0, port.into()].contains(&p)),
        ),
        ("--default-addr-pool", asked_pools.is_some_and(|asked| Some(asked) != pools.as_ref())),
        (
            "--default-addr-pool-mask-length",
            request.subnet_size.is_some_and(|s| ![0, DEFAULT_SUBNET_SIZE, size].contains(&s)),
        ),
    ];
    options.into_iter().filter_map(|(option, differs)| differs.then_some(option)).collect()
}

/// The present settings with those that a request has set.
fn with_settings(
    present: &docker::SwarmSpec,
    asked: &docker::SwarmSpec,
) -> serde_json::Result<docker::SwarmSpec> {
    fn overlay(key: &str, present: &mut Value, asked: Value) {
        match asked {
            Value::Object(fields) => {
                fields
                    .into_iter()
                    .for_each(|(key, field)| overlay(&key, &mut present[&key], field));
            }
            Value::Null | Value::Bool(false) => {}
            // Go sends 0 for a number that is not set, unless its field is a pointer.
            number if number == 0 && key != "TaskHistoryRetentionLimit" => {}
            empty if empty == "" || empty.as_array().is_some_and(Vec::is_empty) => {}
            set => *present = set,
        }
    }
    let mut spec = serde_json::to_value(present)?;
    overlay("", &mut spec, serde_json::to_value(asked)?);
    serde_json::from_value(spec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn what_a_request_leaves_at_its_default_stays_as_it_is() {
        let spec = |limit: i64, period: i64, locked: bool| -> docker::SwarmSpec {
            let spec = json!({
                "Orchestration": { "TaskHistoryRetentionLimit": limit },
                "Dispatcher": { "HeartbeatPeriod": period },
                "EncryptionConfig": { "AutoLockManagers": locked },
            });
            from_value(spec).unwrap()
        };
        assert_eq!(with_settings(&spec(5, 7, true), &spec(0, 0, false)).unwrap(), spec(0, 7, true));
        assert_eq!(with_settings(&spec(5, 7, false), &spec(5, 9, true)).unwrap(), spec(5, 9, true));
    }
}
