//! How the services of a swarm change over.
use super::{Data, Move, Plan, Step, cluster::Cluster};
use crate::{
    commands::{
        archive::with_tag,
        migrate::{
            service::{
                MOVED_FROM, Stage, is_stopped, moved_from, obstacle, references, translated,
                written_files,
            },
            side::named,
        },
    },
    text::{at, list, number},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

/// Ports that Docker and Shoal choose when a service names none, from the lowest.
const TEMPORARY: RangeInclusive<i64> = 30_000..=32_767;

impl Cluster<'_> {
    /// How a service changes over. `None` if it has done so already.
    pub(super) fn service(
        &self,
        service: &Value,
        missing: &BTreeMap<String, String>,
        planned: &[Step],
    ) -> Result<Option<Move>, String> {
        let (id, name, spec) = (at(service, "/ID"), at(service, "/Spec/Name"), &service["Spec"]);
        if let Some(obstacle) = obstacle(spec) {
            return Err(obstacle.to_owned());
        }
        let here = named(&self.here.services, name);
        let present = match here {
            None => None,
            Some(here) => Some(moved_from(here, id).ok_or_else(|| {
                format!(
                    "there is another one of this name here, without the label {MOVED_FROM}={id}"
                )
            })?),
        };
        // The user has gone back by scaling both services.
        let went_back = here.is_some_and(|here| is_stopped(&here["Spec"])) && !is_stopped(spec);
        let present = present.map(|stage| if went_back { Stage::Unconfirmed } else { stage });
        let stops = !self.options.keep_running && !is_stopped(spec);
        if present == Some(Stage::Settled) && !stops {
            return Ok(None);
        }
        if let Some(secret) = references(spec, "secret").find(|name| missing.contains_key(*name)) {
            return Err(format!("the content of its secret {secret} is not known"));
        }
        let shared = written_files(spec);
        if !shared.is_empty() && self.options.keep_running && !is_stopped(spec) {
            return Err(format!(
                "two copies would write to the same files ({}): leave out --keep-running",
                shared.join(", ")
            ));
        }
        let data = match present {
            Some(Stage::Settled) => Data::default(),
            _ => self.data(service, planned)?,
        };
        let names = self.swarm.networks.iter().map(|n| (at(n, "/Id"), at(n, "/Name"))).collect();
        let spec = translated(service, &names);
        let (id, name) = (id.to_owned(), name.to_owned());
        let temporary = self.free_ports(list(&spec, "/EndpointSpec/Ports").len());
        Ok(Some(Move { name, id, spec, present, shared, stops, temporary, data }))
    }

    /// Services are moved one after another, so all can use the same ports.
    fn free_ports(&self, count: usize) -> Vec<i64> {
        let services = self.swarm.services.iter().chain(&self.here.services);
        let ports = services.flat_map(|service| list(service, "/Endpoint/Ports"));
        let taken: BTreeSet<i64> = ports.map(|port| number(port, "/PublishedPort")).collect();
        TEMPORARY.rev().filter(|port| !taken.contains(port)).take(count).collect()
    }

    /// Copies an image that no registry has: then its name has no digest.
    pub(super) fn image(&self, plan: &mut Plan, spec: &Value, planned: &mut BTreeSet<String>) {
        let image = at(spec, "/TaskTemplate/ContainerSpec/Image");
        let name = with_tag(image);
        if image.contains('@') || self.here.images.contains(&name) || planned.contains(&name) {
            return;
        }
        if let Some(daemon) = self.daemons.iter().position(|e| e.images.contains(&name)) {
            planned.insert(name.clone());
            plan.steps.push(Step::Image { name, daemon });
        }
    }

    pub(super) fn remarks(&self, plan: &mut Plan, service: &Value) {
        let (name, spec) = (at(service, "/Spec/Name"), &service["Spec"]);
        let anonymous = Vec::from_iter(self.anonymous_volumes(service)).join(", ");
        if !anonymous.is_empty() {
            plan.notes.push(format!(
                "service {name} has anonymous volumes ({anonymous}). They start empty here, and \
                 Docker deletes its own with its tasks: copy what you need before the move"
            ));
        }
        let mounts = list(spec, "/TaskTemplate/ContainerSpec/Mounts");
        if mounts.iter().any(|mount| at(mount, "/Source").ends_with("/docker.sock")) {
            plan.notes.push(format!(
                "service {name} uses the socket of Docker, and sees Docker's containers until \
                 Docker is removed and Shoal has the socket"
            ));
        }
        let constraints = list(spec, "/TaskTemplate/Placement/Constraints").iter();
        let mut constraints = constraints.filter_map(Value::as_str);
        if let Some(constraint) = constraints.find(|text| text.starts_with("engine.labels")) {
            plan.notes.push(format!(
                "service {name} is placed by a label of the daemon ({constraint}): set the same \
                 `labels` in /etc/shoal/daemon.json"
            ));
        }
    }
}
