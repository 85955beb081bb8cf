//! No service starts to write data that something outside the stack's files still writes.
//!
//! A service that already writes the data is never stopped: refusing its update would help nobody.
use super::{Guard, Use, compose::is_of_project};
use crate::{
    Fate, Neighbour, NodeId, PathMap, Remedy, Rule, Weight,
    groups::{bound_directory, is_disposable},
    objection::quoted,
    past::Former,
    survey::Nodes,
};
use shoal_files::PathKind;
use shoal_model::{
    binds::is_system_path,
    data::DangerKind,
    engines::{Container, Engine},
};
use std::collections::{HashMap, HashSet};

/// The number of other writers that are named for one mount.
const MAX_NAMED: usize = 4;

#[derive(Clone, Copy)]
enum Writer<'a> {
    Orphan(&'a Former<'a>),
    Neighbour(&'a Neighbour),
    Container { container: &'a Container, node: &'a NodeId, data: &'a str },
}

impl<'a> Guard<'a> {
    pub(super) fn check_writers(&mut self, uses: &[Use<'_>]) {
        let facts = self.facts;
        let is_idle = |service: &str| facts.survey.idle.contains(service);
        let live =
            facts.past.mounts.iter().filter(|former| former.age == 0 && former.record.is_writable);
        let starting = uses.iter().filter(|used| {
            used.record.is_writable && !used.service.is_stopped && !is_disposable(&used.mount)
        });
        let written = PathMap::from_iter(starting.clone().map(|used| (storage_of(used), ())));
        let mut established = HashSet::new();
        let mut writers = self.outside_writers();
        // A container keeps writing a directory that was moved, wherever that is now.
        let mut moved: HashMap<&str, Writer<'_>> = HashMap::new();
        for former in live {
            let record = &former.record;
            let storage = former.mount.and_then(bound_directory).unwrap_or(record.data.as_str());
            match facts.orphans.get(&*record.service).map(|orphan| orphan.fate) {
                None => {
                    established.insert([record.service.as_str(), storage]);
                }
                Some(Fate::Pruned) if written.meets(storage) || facts.is_gone(record) => {
                    self.plan.stop_first.insert(record.service.clone());
                }
                Some(Fate::Stays) if !is_idle(&record.service) => {
                    writers.insert(storage, Writer::Orphan(former));
                    if facts.is_gone(record) {
                        moved.insert(&record.target, Writer::Orphan(former));
                    }
                }
                Some(_) => {}
            }
        }
        let mut unchecked = Nodes::new();
        for used in starting {
            let storage = storage_of(used);
            let was_stopped =
                used.service.deployed.as_ref().is_some_and(|deployed| deployed.is_stopped);
            if established.contains(&[used.service.name.as_str(), storage]) && !was_stopped
                || self.may_share(used)
            {
                continue;
            }
            let may_follow = used.record.data.host_path().is_some()
                && (was_stopped || used.service.deployed.is_none());
            let followed = if may_follow { moved.get(&*used.record.target) } else { None };
            let others = writers
                .overlapping(storage)
                .chain(followed)
                .filter(|writer| self.meets(used, writer));
            for writer in Vec::from_iter(others.take(MAX_NAMED)) {
                self.object_to_writer(used, writer);
            }
            if !self.is_new(&used.record) {
                unchecked.extend(used.record.nodes.iter().cloned());
            }
        }
        // Nodes are asked for their containers only if a service or a mount is new.
        let listed = Nodes::from_iter(facts.survey.engines().map(|(node, _)| node.clone()));
        if !listed.is_empty() && !unchecked.is_subset(&listed) {
            let hosts = facts.survey.hostnames(unchecked.difference(&listed));
            self.note(
                Weight::Warning,
                format!(
                    "cannot check whether a container on {hosts} also writes this stack's data"
                ),
            );
        }
    }

    fn outside_writers(&self) -> PathMap<Writer<'a>> {
        let facts = self.facts;
        let mut writers = PathMap::default();
        for neighbour in &facts.survey.neighbours {
            writers.insert(&neighbour.record.data, Writer::Neighbour(neighbour));
        }
        for (node, report) in facts.survey.engines() {
            let adopted = facts.stack.adoption.as_ref().filter(|adoption| adoption.node == *node);
            for container in report.containers.iter().filter(|container| container.is_active()) {
                if adopted.is_some_and(|adoption| container.project() == Some(&adoption.project)) {
                    continue;
                }
                for mount in container.mounts.iter().filter(|mount| mount.is_writable) {
                    let volume = mount.volume.iter().filter(|_| container.engine == Engine::Shoal);
                    let path = (!is_system_path(&mount.path)).then_some(&mount.path);
                    for data in volume.chain(path) {
                        writers.insert(data, Writer::Container { container, node, data });
                    }
                }
            }
        }
        writers
    }

    pub(super) fn may_share(&self, used: &Use<'_>) -> bool {
        self.is_named(&self.facts.allowed.share, &used.record)
    }

    /// Configuration files and sockets are often mounted without `:ro`.
    pub(super) fn is_configuration(&self, path: &str) -> bool {
        let is_harmless = |kind| matches!(kind, PathKind::Text | PathKind::Special);
        !self.facts.survey.nodes_where(path, is_harmless).is_empty()
    }

    /// Whether the managers say that this stack runs the mount's program on its host path.
    fn runs_same_program(&self, used: &Use<'_>, other: &str) -> bool {
        let record = &used.record;
        let twin = DangerKind::SameProgram { stack: other.to_owned(), is_removed: false };
        record.data.host_path().is_some()
            && self.facts.survey.dangers.iter().any(|danger| {
                danger.kind == twin
                    && danger.service == record.service
                    && danger.data == record.data
            })
    }

    /// Whether both would write the same files, and probably by mistake.
    fn meets(&self, used: &Use<'_>, writer: &Writer<'_>) -> bool {
        let facts = self.facts;
        let record = &used.record;
        let own = if record.nodes.is_empty() {
            facts.survey.suitable([&*record.service])
        } else {
            record.nodes.clone()
        };
        let is_shared = facts.is_shared(&record.data, &own);
        let is_near = |nodes: &Nodes| is_shared || nodes.is_empty() || !nodes.is_disjoint(&own);
        match writer {
            Writer::Orphan(former) => {
                record.data.abilities().has_cluster_wide_name || is_near(&former.record.nodes)
            }
            Writer::Neighbour(Neighbour { record: other, stack, .. }) => {
                let is_twin = self.runs_same_program(used, stack);
                // `../common` is outside the project, and exists to be shared.
                let is_private = used.is_of_project() && !record.source.starts_with("..");
                other.data == record.data && is_near(&other.nodes) && (is_private || is_twin)
            }
            // A backup tool or a file browser mounts a directory above everybody's data.
            Writer::Container { container, node, data } => {
                let is_same = *data == storage_of(used) || is_of_project(facts.stack, container);
                is_same && (is_shared || own.contains(node))
            }
        }
    }

    fn object_to_writer(&mut self, used: &Use<'_>, writer: &Writer<'_>) {
        let facts = self.facts;
        let record = &used.record;
        let mut remedies = Vec::new();
        let other = match writer {
            Writer::Orphan(former) => {
                remedies.push(Remedy::prune());
                format!("the orphaned service {}", former.record.service)
            }
            Writer::Neighbour(neighbour) => {
                let step = format!(
                    "# mount a named volume or another path at {}, or deploy from another directory",
                    record.target
                );
                remedies.push(Remedy::step("To give this stack its own data", step));
                let step = format!("shoal stack rm --detach=false {}", quoted(&neighbour.stack));
                remedies
                    .push(Remedy::step("If this stack replaces the other (its data stays)", step));
                format!("the service {}", neighbour.record.service)
            }
            // A deployer's token learns neither the id nor the name of a foreign container.
            Writer::Container { container, node, .. } if container.id.is_empty() => {
                let step = "# ask an admin, whose dry run names it".to_owned();
                remedies.push(Remedy::step("To stop the container", step));
                format!("a container on {}", facts.survey.hostnames([*node]))
            }
            Writer::Container { container, node, .. } => {
                let host = facts.survey.hostnames([*node]);
                remedies.extend(container.project().and_then(|project| self.take_over(project)));
                let program = container.engine.program();
                let name = quoted(&container.name);
                let step = format!(
                    "{program} update --restart=no {name} && {program} stop {name}  # on {host}"
                );
                remedies.push(Remedy::step("To stop the container, also after a reboot", step));
                format!(
                    "the {} container {} on {host}",
                    container.engine,
                    container.name.escape_debug()
                )
            }
        };
        let danger = format!(
            "{} would be a second writer of {}, which {other} still writes",
            record.service, record.data
        );
        if !matches!(writer, Writer::Orphan(_)) && self.is_configuration(&record.data) {
            return self.note(Weight::Warning, danger);
        }
        remedies.push(Remedy::flag(
            "If both may write it at the same time",
            format!("--share-data {}", record.data.quoted()),
        ));
        self.object(Rule::SecondWriter, danger, remedies);
    }
}

/// A volume that is bound to a directory has that directory's data.
fn storage_of<'u>(used: &'u Use<'_>) -> &'u str {
    bound_directory(&used.mount).unwrap_or(used.record.data.as_str())
}
