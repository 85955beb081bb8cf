//! No mount starts empty while the project has data for it from its time under Compose.
use super::{Guard, Use};
use crate::{
    NodeId, Remedy, Rule, Stack, Weight,
    content::Content,
    groups::{is_disposable, local_volume},
    objection::quoted,
    survey::Nodes,
};
use shoal_files::PathKind;
use shoal_model::{
    data::DataId,
    engines::{Container, DockerState, Engine},
};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// A volume or path of a Compose project.
#[derive(Clone)]
struct Trace<'a> {
    project: &'a str,
    engine: Engine,
    node: NodeId,
    data: DataId,
    is_anonymous: bool,
    has_container: bool,
}

/// What the nodes have of the project.
#[derive(Default)]
struct Traces<'a> {
    /// By the name that the container's service has in the stack, and the target.
    mounts: BTreeMap<[String; 2], Trace<'a>>,
    /// Docker's volumes with files, by name.
    of_docker: HashMap<&'a str, &'a NodeId>,
    /// The projects that this deployment or an earlier one takes over.
    adopted: HashSet<&'a str>,
}

/// Whether Compose has created the container from the stack's files.
pub(super) fn is_of_project(stack: &Stack, container: &Container) -> bool {
    container.compose.as_ref().is_some_and(|labels| {
        [&stack.project, &stack.name].contains(&&labels.project)
            || labels.directory == stack.directory
    })
}

impl<'a> Guard<'a> {
    /// `first` are the mounts that continue no earlier one of a stack.
    pub(super) fn check_compose(&mut self, first: &[&Use<'_>], all: &[Use<'_>]) {
        let facts = self.facts;
        if facts.stack.is_rollback {
            return;
        }
        let traces = self.traces();
        let mut new = Vec::new();
        let mut untraced = Vec::new();
        let first: HashSet<_> =
            first.iter().map(|used| [&used.record.service, &used.record.target]).collect();
        // A takeover that was undone leaves a revision, but the data is with the project again.
        let open = Vec::from_iter(all.iter().filter(|used| {
            first.contains(&[&used.record.service, &used.record.target])
                || used.service.deployed.is_none() && !self.report_of(used).kind.has_content()
        }));
        for used in open
            .iter()
            .filter(|used| !is_disposable(&used.mount) && !facts.is_adopted(&used.record.data))
        {
            let key = [used.record.service.clone(), used.record.target.clone()];
            match traces.mounts.get(&key).cloned().or_else(|| self.trace_by_name(used, &traces)) {
                Some(trace) => self.compare_with_trace(used, &trace),
                None if matches!(used.record.data, DataId::Volume(_))
                    && self.is_new(&used.record) =>
                {
                    new.push(*used)
                }
                None if first.contains(&[&used.record.service, &used.record.target]) => {
                    untraced.push(*used);
                }
                None => {}
            }
        }
        self.check_leftovers(&untraced, all, &traces.adopted);
        let named: HashSet<_> =
            all.iter().map(|used| [&used.record.service, &used.record.target]).collect();
        for ([service, target], trace) in &traces.mounts {
            let is_new =
                facts.services.get(&**service).is_some_and(|service| service.deployed.is_none());
            if trace.is_anonymous && is_new && !named.contains(&[service, target]) {
                self.object_to_trace(&format!("{service} at {target}"), trace, None);
            }
        }
        if facts.stack.is_of_files && !new.is_empty() {
            self.check_unseen(&new);
        }
    }

    fn traces(&self) -> Traces<'a> {
        let facts = self.facts;
        let stack = facts.stack;
        let mut traces = Traces::default();
        traces.adopted.extend(stack.adoption.iter().map(|adoption| &*adoption.project));
        for (node, report) in facts.survey.engines() {
            let finished = report.takeovers.iter().filter(|mark| mark.is_finished);
            traces.adopted.extend(finished.map(|mark| &*mark.project));
            let mut without_files = BTreeSet::new();
            for volume in &report.volumes {
                if volume.is_empty || volume.device.is_some() {
                    without_files.insert((volume.engine, &volume.name));
                } else if volume.engine == Engine::Docker {
                    traces.of_docker.insert(&volume.name, node);
                }
            }
            for container in
                report.containers.iter().filter(|container| is_of_project(stack, container))
            {
                let Some(labels) = &container.compose else { continue };
                if labels.is_one_off || traces.adopted.contains(&*labels.project) {
                    continue;
                }
                for mount in &container.mounts {
                    let data = DataId::parse(mount.volume.as_ref().unwrap_or(&mount.path));
                    let has_files = match &mount.volume {
                        Some(name) => {
                            !mount.path.is_empty()
                                && !without_files.contains(&(container.engine, name))
                        }
                        None => {
                            mount.is_writable
                                && facts.content(&data, &Nodes::from([node.clone()])).may_exist()
                        }
                    };
                    if has_files {
                        let trace = Trace {
                            project: &labels.project,
                            engine: container.engine,
                            node: node.clone(),
                            data,
                            is_anonymous: mount.is_anonymous(),
                            has_container: true,
                        };
                        traces.mounts.insert(
                            [format!("{}_{}", stack.name, labels.service), mount.target.clone()],
                            trace,
                        );
                    }
                }
            }
        }
        traces
    }

    /// After `compose down`, only their names tie volumes to their project.
    fn trace_by_name(&self, used: &Use<'_>, traces: &Traces<'a>) -> Option<Trace<'a>> {
        let facts = self.facts;
        let stack = facts.stack;
        let own = local_volume(&used.mount)?;
        let volume = stack.volumes.get(own)?;
        let has_default_name = own == format!("{}_{}", stack.name, volume.key);
        let name = if has_default_name { stack.compose_volume(volume) } else { own.to_owned() };
        let trace = |project: &'a String, engine, node: &NodeId, name: &str| {
            let data = DataId::parse(name);
            let trace = Trace {
                project,
                engine,
                node: node.clone(),
                data,
                is_anonymous: false,
                has_container: false,
            };
            (!traces.adopted.contains(&**project)).then_some(trace)
        };
        // A stack that is named after the project may run beside this one.
        let is_in_use = facts.claims.distinct.at(&name).any(|claim| claim.is_in_use);
        if name != own && (is_in_use || facts.survey.foreign.contains(name.as_str())) {
            return None;
        }
        let nodes = facts.volume_nodes(&name);
        if name != own && facts.content(&DataId::parse(&name), &nodes).may_exist() {
            return trace(&stack.project, Engine::Shoal, nodes.first()?, &name);
        }
        match traces.of_docker.get(&*name) {
            Some(node) => trace(&stack.project, Engine::Docker, node, &name),
            None => trace(&stack.name, Engine::Docker, traces.of_docker.get(own)?, own),
        }
    }

    fn compare_with_trace(&mut self, used: &Use<'_>, trace: &Trace<'_>) {
        let record = &used.record;
        let is_reachable = trace.engine == Engine::Shoal || trace.data.host_path().is_some();
        let is_there = record.nodes.is_empty() || record.nodes.contains(&trace.node);
        if is_reachable && is_there && trace.data == record.data {
            return;
        }
        let found = self.report_of(used);
        let had = self.facts.content(&trace.data, &Nodes::from([trace.node.clone()]));
        // A laptop's directory may hold its own test data, so only equal content counts.
        let is_filled = if used.is_of_project() && !self.facts.past.was_converted(&trace.data) {
            found.kind == PathKind::Text
                || matches!(had, Content::Files(report) if report.is_same_as(&found))
        } else {
            found.kind.has_content()
        };
        let subject = format!("{} at {}", record.service, record.target);
        if is_filled {
            let text = format!("{subject}: uses {}, and not {}", record.data, self.describe(trace));
            self.note(Weight::Warning, text);
        } else {
            self.object_to_trace(&subject, trace, Some(&record.data));
        }
    }

    fn object_to_trace(&mut self, subject: &str, trace: &Trace<'_>, new: Option<&DataId>) {
        let place = self.describe(trace);
        if self.facts.allowed.leave.covers(&trace.data) {
            return self
                .note(Weight::Warning, format!("{subject}: its former data stays in {place}"));
        }
        let danger = format!(
            "{subject} would start empty, while the Compose project {} has its data in {place}",
            trace.project
        );
        let host = self.facts.survey.hostnames([&trace.node]);
        let is_reachable = trace.engine == Engine::Shoal || trace.data.host_path().is_some();
        let copy = match new.filter(|data| data.host_path().is_none()) {
            Some(volume) if is_reachable && !trace.has_container => {
                trace.data.convert_command(volume)
            }
            Some(volume) if is_reachable => {
                format!("{} --node {}", trace.data.convert_command(volume), quoted(&host))
            }
            Some(DataId::Volume(volume)) => format!(
                "tar -C \"$(docker volume inspect -f '{{{{.Mountpoint}}}}' {})\" -c . | shoal volume restore {volume}  # as root on {host}",
                trace.data.quoted()
            ),
            _ => format!("# mount a named volume for {subject}, to get a command that fills it"),
        };
        let take_over =
            if trace.has_container || !is_reachable { self.take_over(trace.project) } else { None };
        let safe = take_over
            .unwrap_or(Remedy::step("To take the data along, once no container writes it", copy));
        self.object(Rule::LeftData, danger, vec![safe, Remedy::leave(&trace.data)]);
    }

    fn describe(&self, trace: &Trace<'_>) -> String {
        let host = self.facts.survey.hostnames([&trace.node]);
        let is_in_docker = trace.engine == Engine::Docker && trace.data.host_path().is_none();
        format!("{}{} on {host}", if is_in_docker { "Docker's volume " } else { "" }, trace.data)
    }

    /// `None` if this command cannot take over the project.
    pub(super) fn take_over(&self, project: &str) -> Option<Remedy> {
        let stack = self.facts.stack;
        if stack.is_deployed() || stack.is_rollback || stack.adoption.is_some() {
            return None;
        }
        let intention = "To stop the Compose project and continue with its data (as an admin)";
        Some(Remedy::flag(intention, format!("--take-over={}", quoted(project))))
    }

    /// Nothing ties a silent node to the project, so it only causes a warning.
    fn check_unseen(&mut self, new: &[&Use<'_>]) {
        let facts = self.facts;
        let silent = facts.survey.silent_nodes();
        if !silent.is_empty() {
            let hosts = facts.survey.hostnames(&silent);
            let text = format!(
                "{hosts} did not respond, so any data that Docker has for this project there is not used"
            );
            self.note(Weight::Warning, text);
        }
        for (node, report) in facts.survey.engines() {
            let DockerState::Unreadable(cause) = &report.docker else { continue };
            let host = facts.survey.hostnames([node]);
            for used in new.iter().filter(|used| !self.may_leave(&used.record)).collect::<Vec<_>>()
            {
                let data = &used.record.data;
                let danger = format!(
                    "{data} would start empty, and Docker on {host} may have its data: {cause}"
                );
                let fix =
                    Remedy::step("To find out", format!("# make Docker's data readable on {host}"));
                self.object(Rule::LeftData, danger, vec![fix, Remedy::leave(data)]);
            }
        }
    }
}
