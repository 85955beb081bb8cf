//! A first deployment does not assume that no node has a directory of the project.
//!
//! After `compose down`, nothing says where `./data` was. Volumes, networks and images can only show
//! that the project has run on a node.
use super::{Guard, Use, compose::is_of_project};
use crate::{
    Remedy, Rule, Stack, Weight,
    objection::{listed, quoted},
};
use shoal_files::PathKind;
use shoal_model::{
    data::DataId,
    engines::{DockerState, EngineReport},
};
use std::collections::{BTreeSet, HashSet};

/// A sign that Compose has run a project on a node.
struct Leftover<'a> {
    project: &'a str,
    host: String,
    /// What the node has, in words.
    what: String,
}

impl<'a> Guard<'a> {
    /// Neither a stack nor a container has had the mounts in `untraced`.
    pub(super) fn check_leftovers(
        &mut self,
        untraced: &[&Use<'_>],
        all: &[Use<'_>],
        adopted: &HashSet<&str>,
    ) {
        let facts = self.facts;
        let stack = facts.stack;
        let is_data = |used: &Use<'_>| {
            used.is_of_project()
                && used.record.is_writable
                && self.report_of(used).kind != PathKind::Text
        };
        let is_located = all.iter().any(|used| {
            is_data(used) && !self.is_new(&used.record) && self.report_of(used).kind.has_content()
        });
        let is_adopted = stack.adoption.is_some()
            || adopted.contains(&*stack.project)
            || adopted.contains(&*stack.name);
        if is_located || is_adopted || stack.is_deployed() {
            return;
        }
        let new = Vec::from_iter(untraced.iter().copied().filter(|used| {
            is_data(used) && self.is_new(&used.record) && !self.may_leave(&used.record)
        }));
        match self.find_leftover() {
            Some(leftover) => new.iter().for_each(|used| self.object_to_leftover(used, &leftover)),
            None => self.warn_of_new_directories(&new),
        }
    }

    fn find_leftover(&self) -> Option<Leftover<'a>> {
        let facts = self.facts;
        let stack = facts.stack;
        let mut found = None;
        for (node, report) in facts.survey.engines() {
            let leftover =
                |project, what| Leftover { project, host: facts.survey.hostnames([node]), what };
            // Containers show exactly which paths the project has.
            if report.containers.iter().any(|container| is_of_project(stack, container)) {
                return None;
            }
            for project in [stack.name.as_str(), stack.project.as_str()] {
                if let Some(what) = named_after(project, stack, report, &facts.survey.foreign) {
                    found = Some(leftover(project, what));
                }
            }
            found = found.or_else(|| Some(leftover(&stack.project, doubt(stack, report)?)));
        }
        found
    }

    fn object_to_leftover(&mut self, used: &Use<'_>, leftover: &Leftover<'_>) {
        let Leftover { project, host, what } = leftover;
        let record = &used.record;
        let danger = format!(
            "{} at {} would start without the {} that the Compose project {project} may have on {host}, which has {what}",
            record.service, record.target, record.source
        );
        let project = quoted(project);
        let take_over = Remedy {
            intention: "To continue with the project's data (as an admin)",
            steps: vec![format!(
                "docker compose -p {project} create  # in the project's former directory on {host}"
            )],
            flag: Some(format!("--take-over={project}")),
        };
        self.object(Rule::LeftData, danger, vec![take_over, Remedy::leave(&record.source)]);
    }

    /// On a node, the user has chosen the directory, and the plan says what it creates there.
    fn warn_of_new_directories(&mut self, new: &[&Use<'_>]) {
        let mut empty = BTreeSet::new();
        let mut sent = BTreeSet::new();
        let mut flags = BTreeSet::new();
        for used in new.iter().filter(|used| matches!(used.record.data, DataId::ProjectFiles(_))) {
            let paths =
                if self.report_of(used).kind.has_content() { &mut sent } else { &mut empty };
            paths.insert(&used.record.source);
            flags.extend(Remedy::leave(&used.record.data).flag);
        }
        if flags.is_empty() || self.facts.project_node.is_some() {
            return;
        }
        let mut starts = Vec::new();
        if !empty.is_empty() {
            starts.push(format!("{} will start empty", listed(empty)));
        }
        if !sent.is_empty() {
            starts.push(format!("{} will start with only this machine's files", listed(sent)));
        }
        let text = format!(
            "{}. If a node already has this project's data, deploy from its directory there with {}",
            starts.join(", and "),
            Vec::from_iter(flags).join(" ")
        );
        self.note(Weight::Warning, text);
    }
}

/// An object that Compose has named or labelled after the project.
fn named_after(
    project: &str,
    stack: &Stack,
    report: &EngineReport,
    foreign: &BTreeSet<DataId>,
) -> Option<String> {
    let prefix = format!("{project}_");
    let mut volumes =
        report.volumes.iter().filter(|volume| !foreign.contains(volume.name.as_str()));
    if let Some(volume) = volumes.find(|volume| volume.name.starts_with(&prefix)) {
        return Some(format!("its volume {}", volume.name));
    }
    let own = format!("{}_", stack.name);
    let keys = stack.services.iter().filter_map(|service| service.name.strip_prefix(&own));
    // Compose v1 used an underscore.
    let mut built = keys.flat_map(|key| ['-', '_'].map(|mark| format!("{project}{mark}{key}")));
    if let Some(image) = built.find(|name| report.images.contains(&tagged(name))) {
        return Some(format!("its image {image}"));
    }
    report.projects.contains(project).then(|| "traces of its networks or images".to_owned())
}

/// A weaker sign, which does not name the project.
fn doubt(stack: &Stack, report: &EngineReport) -> Option<String> {
    if let DockerState::Unreadable(cause) = &report.docker {
        return Some(format!("unreadable Docker data ({cause})"));
    }
    let images = stack.services.iter().map(|service| tagged(&service.image));
    let images = BTreeSet::from_iter(images);
    let in_use = report.containers.iter().map(|container| tagged(&container.image)).collect();
    let are_left = images.is_subset(&report.images) && !images.is_subset(&in_use);
    are_left.then(|| "all its images in Docker".to_owned())
}

/// An image's name as Docker lists it.
fn tagged(image: &str) -> String {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    let name = name.trim_start_matches("docker.io/").trim_start_matches("library/");
    let has_tag = name.rsplit_once(':').is_some_and(|(_, tag)| !tag.contains('/'));
    if has_tag { name.to_owned() } else { format!("{name}:latest") }
}
