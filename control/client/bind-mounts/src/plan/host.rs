//! Mounts that stay paths of a host.
use super::{Planner, Weight};
use crate::{
    KeepPath, NodeId, PathMap, PlanError, Replicas, Service, objection::quoted, sites::Site,
    storage::Bind, survey::Nodes,
};
use shoal_files::PathKind;
use shoal_labels::{BIND_PATHS, BINDS, VolumeCopies};
use shoal_model::{binds::is_within, docker};
use std::collections::BTreeSet;

/// A directory in place of a missing device or kernel file would only break the host.
const NEVER_CREATED: [&str; 3] = ["/dev", "/proc", "/sys"];

impl<'a> Planner<'a> {
    pub(super) fn site_of(&self, bind: &Bind<'_>) -> Option<&'a Site<'a>> {
        self.sites.get(&*bind.service.name)?.overlapping(bind.host_path()?).next().copied()
    }

    /// Directories are created by the deployment, not by each task. So a task whose disk is not
    /// mounted fails, instead of starting with an empty directory.
    pub(super) fn keep_paths(&mut self, sites: &[Site<'_>]) {
        let survey = self.facts.survey;
        if survey.hides_hosts() {
            return;
        }
        for site in sites {
            let Some(node) = site.services.first().and_then(|it| self.homes.get(it)) else {
                continue;
            };
            let has_responded = !survey.nodes[node].paths.is_empty();
            let missing = site.creatable.iter().filter(|path| {
                survey.kind(node, path).map_or(has_responded, |kind| kind == PathKind::Missing)
            });
            let create = BTreeSet::from_iter(missing.cloned());
            let claims = || self.facts.claims.all.at(&site.path);
            let elsewhere = || claims().filter(|claim| claim.node.as_ref() != Some(node));
            let is_used_elsewhere = site.is_split
                || elsewhere().any(|it| it.is_in_use && !site.services.contains(&*it.service));
            let choose =
                !is_used_elsewhere && (claims().next().is_none() || elsewhere().next().is_some());
            let is_recorded =
                survey.copies.get(&site.path).is_some_and(|nodes| nodes.contains(node));
            if choose || !is_recorded || !create.is_empty() {
                self.plan.paths.push(KeepPath {
                    path: site.path.clone(),
                    node: node.clone(),
                    create,
                    choose,
                });
            }
        }
    }

    pub(super) fn label_paths(&mut self, service: &Service) {
        let own = self.sites.get(&*service.name).into_iter().flat_map(PathMap::values);
        let paths = BTreeSet::from_iter(own.map(|site| &site.path));
        if !paths.is_empty() {
            let list = serde_json::json!(paths).to_string();
            self.change(service).labels.insert(BIND_PATHS, list);
        }
    }

    pub(super) fn host_mount(
        &mut self,
        bind: &Bind<'_>,
        path: &str,
    ) -> Result<docker::Mount, PlanError> {
        let mut mount = bind.mount.clone();
        if path != bind.source {
            mount.source = Some(path.to_owned());
        }
        let is_kept = !self.facts.is_system(bind) && self.site_of(bind).is_some();
        let creates = match self.homes.get(&*bind.service.name).cloned() {
            Some(node) if is_kept => self.describe_kept(bind, path, &node).map(|()| false)?,
            home => self.describe_free(bind, path, home)?,
        };
        // Another value than the deployed one would replace the tasks.
        let deployed = bind.deployed.and_then(|it| it.bind_options.as_ref()?.create_mountpoint);
        if creates || bind.is_deployed() && deployed == Some(true) {
            mount.bind_options.get_or_insert_default().create_mountpoint = Some(true);
        }
        Ok(mount)
    }

    fn describe_kept(
        &mut self,
        bind: &Bind<'_>,
        path: &str,
        node: &NodeId,
    ) -> Result<(), PlanError> {
        let survey = self.facts.survey;
        let host = survey.hostnames([node]);
        let kind = survey.kind(node, path);
        let is_missing = kind == Some(PathKind::Missing);
        if is_missing && !bind.creates {
            return Err(PlanError::Missing { path: path.to_owned() });
        }
        let verb = if is_missing { "is created" } else { "is used in place" };
        let who = if bind.service.replicas == Replicas::Several {
            "all replicas stay"
        } else {
            "the task stays"
        };
        let mut text = format!("{path} {verb} on {host}; {who} there");
        let has_content = kind.is_some_and(PathKind::has_content);
        if !bind.is_of_project {
            text.push_str(&format!(" (the service label {BINDS}=free turns that off)"));
        } else if bind.is_writable() && has_content && !bind.is_deployed() {
            self.maybe_read_only.insert(self.facts.stack.shown(&bind.source));
        }
        self.note(Weight::Action, bind, &text);
        let is_local = self.facts.project_node.as_ref() == Some(node) && path == bind.source;
        if !is_local && bind.is_of_project {
            self.check_unsent_edits(bind, path, node);
        } else if !is_local && !has_content {
            self.warn_of_local_files(bind);
        }
        if path != bind.source && self.facts.project_node.is_some() {
            let text = format!(
                "the stack keeps its data in {path}; to use this directory, add --leave-data {}",
                quoted(path)
            );
            self.note(Weight::Warning, bind, &text);
        }
        if self.site_of(bind).is_some_and(|site| site.is_split) {
            let text = "services on other nodes have their own directory at this path; to share one, \
                        let them run on one node and choose it with `shoal volume use`";
            self.note(Weight::Warning, bind, text);
        }
        let silent =
            Vec::from_iter(survey.nodes.iter().filter(|it| it.1.paths.is_empty()).map(|it| it.0));
        if is_missing && !silent.is_empty() {
            let text = format!(
                "{} did not respond, and may have data at this path",
                survey.hostnames(silent)
            );
            self.note(Weight::Warning, bind, &text);
        }
        self.stamp(bind, path, node);
        Ok(())
    }

    /// A container keeps seeing the old file after an editor has replaced it, and most programs read
    /// their configuration only once. So an edit replaces the tasks.
    fn stamp(&mut self, bind: &Bind<'_>, path: &str, node: &NodeId) {
        let report = self.facts.survey.report(node, path).filter(|it| it.kind == PathKind::Text);
        let deployed = bind.service.deployed.as_ref().and_then(|deployed| deployed.stamp.clone());
        if self.facts.survey.nodes[node].paths.is_empty() {
            self.change(bind.service).stamp = deployed;
        } else if let Some(digest) = report.and_then(|report| report.digest.as_ref())
            && bind.is_of_project
            && (deployed.is_some() || !bind.is_deployed())
        {
            self.change(bind.service).stamp.get_or_insert_default().extend(digest.chars().take(8));
        }
    }

    pub(super) fn warn_of_local_files(&mut self, bind: &Bind<'_>) {
        if self.project.kind(&bind.source).has_content() {
            let text = "the files on this machine are NOT sent, because tasks use the path on their \
                        node; edit or copy them there";
            self.note(Weight::Warning, bind, text);
        }
    }

    /// Returns whether tasks have to create the path.
    fn describe_free(
        &mut self,
        bind: &Bind<'_>,
        path: &str,
        home: Option<NodeId>,
    ) -> Result<bool, PlanError> {
        let survey = self.facts.survey;
        let nodes =
            home.map_or_else(|| survey.suitable([&*bind.service.name]), |it| Nodes::from([it]));
        let lacking =
            if bind.is_template() { Nodes::new() } else { &survey.lacking(path) & &nodes };
        let is_nowhere = !lacking.is_empty() && lacking == nodes;
        let is_system = self.facts.is_system(bind);
        if is_nowhere && !bind.creates && !bind.is_deployed() {
            return Err(PlanError::Missing { path: path.to_owned() });
        }
        let is_creatable =
            !path.ends_with(".sock") && !NEVER_CREATED.iter().any(|it| is_within(path, it));
        // An empty directory must not stand in for files that other nodes have.
        let would_hide =
            !survey.holders(path).is_disjoint(&nodes) && (is_system || !bind.is_writable());
        let creates = !lacking.is_empty()
            && bind.creates
            && is_creatable
            && !would_hide
            && (is_nowhere || !bind.is_deployed());
        if self.facts.is_shared(path, &nodes) {
            self.note(Weight::Detail, bind, "on a network file system; tasks run on any node");
        } else if bind.is_writable()
            && !is_system
            && !survey.hides_hosts()
            && nodes.len() > 1
            && !is_meant_per_node(bind.service)
        {
            let text = format!(
                "each node has its own {path}, and a task that moves leaves its data behind; use a \
                 network file system or a placement constraint, or accept that with the service \
                 label {BINDS}=free"
            );
            self.note(Weight::Warning, bind, &text);
        } else {
            self.note(
                Weight::Detail,
                bind,
                &format!("each task uses {path} of its own node; nothing is sent"),
            );
        }
        if creates {
            let text = format!(
                "an empty directory is created for tasks on {}",
                survey.hostnames(&lacking)
            );
            self.note(Weight::Action, bind, &text);
        } else if !lacking.is_empty() {
            let text = format!(
                "tasks fail on {}, where it is missing; create it there, or add a placement constraint",
                survey.hostnames(&lacking)
            );
            self.note(Weight::Warning, bind, &text);
        }
        let is_remote = bind.is_of_project && self.facts.project_node.is_none();
        if is_remote && let Some(node) = survey.holders(path).intersection(&nodes).next() {
            self.check_unsent_edits(bind, path, node);
        } else if is_remote || is_nowhere && !is_system {
            self.warn_of_local_files(bind);
        }
        Ok(creates)
    }
}

fn is_meant_per_node(service: &Service) -> bool {
    service.has_opted_out()
        || service.asks_for_several_copies()
        || VolumeCopies::PerNode.is_in(&service.labels)
}
