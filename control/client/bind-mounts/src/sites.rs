//! Finds the host paths that keep their tasks on one node, and the nodes that have their data.
use crate::{
    Claim, PathMap, PlanError, Replicas,
    storage::{Bind, Facts, topmost},
    survey::Nodes,
};
use shoal_files::PathKind;
use shoal_labels::BIND_PATHS;
use shoal_labels::Binds;
use shoal_model::binds::{is_system_path, is_within};
use std::collections::{BTreeMap, BTreeSet};

/// A host path on one node, with the services that use it there.
#[derive(Debug)]
pub(crate) struct Site<'a> {
    pub(crate) path: String,
    pub(crate) services: BTreeSet<&'a str>,
    /// The mounted paths in and above it that Compose would create.
    pub(crate) creatable: BTreeSet<String>,
    /// The nodes that have its data. `None` if there is no data yet.
    pub(crate) nodes: Option<Nodes>,
    /// Whether other services of the stack use the same path on another node.
    pub(crate) is_split: bool,
}

impl<'a> Facts<'a> {
    pub(crate) fn sites(&self, binds: &[Bind<'a>]) -> Result<Vec<Site<'a>>, PlanError> {
        let binds = Vec::from_iter(binds.iter().filter(|bind| self.can_be_kept(bind)));
        let writable = binds.iter().filter(|bind| bind.is_writable());
        let mut roots = topmost(writable.filter_map(|bind| bind.host_path()));
        let paths = binds.iter().filter_map(|bind| bind.host_path());
        let written = PathMap::from_iter(roots.iter().map(|root| (root, ())));
        let only_read = topmost(paths.filter(|path| !written.meets(path)));
        roots.extend(only_read);
        let by_path =
            PathMap::from_iter(binds.iter().filter_map(|bind| Some((bind.host_path()?, *bind))));
        let mut sites = Vec::new();
        for root in roots {
            let users = Vec::from_iter(by_path.overlapping(&root).copied());
            let is_kept = self.is_kept(&root, &users);
            tracing::debug!(root, is_kept, "decided whether a host path keeps its tasks");
            if is_kept {
                sites.extend(self.sites_of(&root, &users)?);
            }
        }
        Ok(sites)
    }

    /// Whether the path belongs to the operating system of each host.
    pub(crate) fn is_system(&self, bind: &Bind<'_>) -> bool {
        let Some(path) = bind.host_path().filter(|_| !bind.is_of_project) else { return false };
        // Services also meet in a directory of their own below /run, for a socket.
        let is_own_socket_directory = ["/run", "/var/run"].iter().any(|run| is_within(path, run))
            && bind.is_writable()
            && !path.ends_with(".sock")
            && (self.survey.is_missing_everywhere(path) || self.claims.all.has(path));
        is_system_path(path) && !is_own_socket_directory
            || !self.survey.nodes_where(path, |kind| kind == PathKind::Special).is_empty()
    }

    fn can_be_kept(&self, bind: &Bind<'_>) -> bool {
        let service = bind.service;
        let may_move = service.has_opted_out() || service.has_standby();
        let was_free = bind.is_deployed() && self.own_claim(bind).is_none();
        // Each of these replicas already has its own data.
        let is_spread =
            was_free && service.replicas == Replicas::Several && self.running(bind).len() > 1;
        bind.host_path().is_some()
            && !bind.is_template()
            && service.replicas != Replicas::Global
            && !self.is_system(bind)
            && !is_spread
            && !(may_move && (!bind.is_of_project || was_free))
    }

    /// Whether all nodes that suit the services have the path on a network file system.
    pub(crate) fn is_shared(&self, path: &str, suitable: &Nodes) -> bool {
        let reports = Vec::from_iter(suitable.iter().filter_map(|it| self.survey.report(it, path)));
        !reports.is_empty() && reports.iter().all(|report| report.is_shared)
    }

    fn is_kept(&self, root: &str, users: &[&Bind<'_>]) -> bool {
        let suitable = self.survey.suitable(users.iter().map(|bind| bind.service.name.as_str()));
        if self.survey.hides_hosts() {
            return self.claims.all.has(root);
        }
        if self.is_shared(root, &suitable) {
            return false;
        }
        let is_single = |bind: &&Bind<'_>| bind.service.replicas == Replicas::Single;
        let holds_data = |bind: &&Bind<'_>| {
            bind.is_writable()
                && (bind.is_of_project
                    || is_single(bind)
                    || self.stack.wants_one_copy(bind.service))
        };
        if users.iter().any(|bind| holds_data(bind) || self.own_claim(bind).is_some()) {
            return true;
        }
        // Readers and replicas only stay on a node if they would find nothing on the others.
        let holders = &self.survey.holders(root) & &suitable;
        let is_lacking =
            !self.survey.nodes_where(root, |it| !it.has_content()).is_disjoint(&suitable);
        let is_scarce =
            is_lacking && (holders.len() == 1 || holders.len() > 1 && users.iter().all(is_single));
        let is_written_by_others = self.claims_on(root, &suitable).any(|claim| claim.is_in_use);
        users.iter().any(|bind| !bind.is_deployed()) && (is_scarce || is_written_by_others)
    }

    fn sites_of(&self, root: &str, users: &[&Bind<'a>]) -> Result<Vec<Site<'a>>, PlanError> {
        let services = BTreeSet::from_iter(users.iter().map(|bind| bind.service.name.as_str()));
        let is_split = services.len() > 1
            && (self.present_nodes(root, users)?.len() > 1
                || self.survey.suitable(services.iter().copied()).is_empty());
        let mut parts: BTreeMap<Option<&str>, Vec<&Bind<'a>>> = BTreeMap::new();
        for bind in users {
            parts.entry(is_split.then_some(&*bind.service.name)).or_default().push(bind);
        }
        let site = |users: Vec<&Bind<'a>>| {
            let services = users.iter().map(|bind| bind.service.name.as_str()).collect();
            let nodes = self.data_nodes(root, &users)?;
            let creating = users.iter().filter(|bind| bind.creates);
            let creatable =
                creating.filter_map(|bind| bind.host_path()).map(str::to_owned).collect();
            Ok(Site { path: root.to_owned(), services, creatable, nodes, is_split })
        };
        parts.into_values().map(site).collect()
    }

    fn running(&self, bind: &Bind<'_>) -> Nodes {
        self.survey
            .services
            .get(&bind.service.name)
            .map(|it| it.running.clone())
            .unwrap_or_default()
    }

    /// A claim only says where a service is while the service is labelled to follow it.
    fn own_claim(&self, bind: &Bind<'_>) -> Option<&'a Claim> {
        let path = bind.host_path()?;
        let service = bind.service;
        let is_kept = service.deployed_label(BIND_PATHS).is_some()
            || service
                .deployed_label(shoal_labels::BINDS)
                .is_some_and(|it| Binds::parse(it) == Ok(Binds::Keep));
        if !is_kept {
            return None;
        }
        self.claims.by_service.get(&*service.name)?.overlapping(path).next().copied()
    }

    /// Where the deployed services use the path now.
    fn present_nodes(&self, root: &str, users: &[&Bind<'_>]) -> Result<Nodes, PlanError> {
        let mut nodes = Nodes::new();
        for bind in users {
            match self.own_claim(bind) {
                Some(Claim { node: Some(node), name, hostname, .. }) => {
                    if self.survey.kind(node, name) == Some(PathKind::Missing) && name == root {
                        return Err(PlanError::Vanished {
                            path: name.clone(),
                            node: hostname.clone(),
                        });
                    }
                    nodes.insert(node.clone());
                }
                Some(Claim { name, hostname, .. }) => {
                    return Err(PlanError::Stranded { path: name.clone(), node: hostname.clone() });
                }
                None if bind.is_deployed() => nodes.extend(self.running(bind)),
                None => {}
            }
        }
        Ok(nodes)
    }

    fn claims_on(&self, root: &str, nodes: &Nodes) -> impl Iterator<Item = &'a Claim> {
        self.claims
            .distinct
            .overlapping(root)
            .copied()
            .filter(move |claim| claim.node.as_ref().is_some_and(|it| nodes.contains(it)))
    }

    fn data_nodes(&self, root: &str, users: &[&Bind<'_>]) -> Result<Option<Nodes>, PlanError> {
        if let Some(node) = self.adopted_node(root) {
            return Ok(Some(Nodes::from([node.clone()])));
        }
        let present = self.present_nodes(root, users)?;
        if !present.is_empty() {
            return Ok(Some(present));
        }
        let suitable = self.survey.suitable(users.iter().map(|bind| bind.service.name.as_str()));
        let holders = &self.survey.holders(root) & &suitable;
        let claimed = self.claims_on(root, &suitable).filter_map(|claim| {
            let node = claim.node.clone()?;
            let may_have_data = self.survey.kind(&node, root).is_none_or(PathKind::has_content);
            // Another stack that mounts /home must not draw a new project away from its own node.
            let is_project = users.iter().any(|bind| bind.is_of_project) && claim.name != root;
            let is_about_to = claim.is_in_use && holders.is_empty() && !is_project;
            (may_have_data || is_about_to).then_some(node)
        });
        let claimed = Nodes::from_iter(claimed);
        let nodes = if claimed.is_empty() { holders } else { claimed };
        let reports =
            Vec::from_iter(nodes.iter().filter_map(|node| self.survey.report(node, root)));
        let differ = reports.windows(2).any(|pair| !pair[0].is_same_as(pair[1]));
        if differ && users.iter().any(|bind| bind.is_writable()) {
            let nodes = self.survey.hostnames(&nodes);
            return Err(PlanError::SeveralCopies { path: root.to_owned(), nodes });
        }
        Ok((!nodes.is_empty()).then_some(nodes))
    }
}
