//! Where a piece of data is, and whether it holds anything.
use crate::{NodeId, storage::Facts, survey::Nodes};
use shoal_files::{PathKind, PathReport};
use shoal_model::{data::DataId, stacks::MountRecord};

/// What is known about the content of a volume or path.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// It is missing or empty.
    Nothing,
    /// A node that has had it did not describe it.
    Unknown,
    Files(&'a PathReport),
}

impl Content<'_> {
    pub(crate) fn may_exist(self) -> bool {
        !matches!(self, Content::Nothing)
    }

    /// A single text file is almost always configuration that was mounted without `:ro`.
    pub(crate) fn is_configuration(self) -> bool {
        matches!(self, Content::Files(report) if report.kind == PathKind::Text)
    }

    /// Whether a directory on a node can be a copy of this data, although both are too large to compare.
    pub(crate) fn may_be_copied_to(self, other: &PathReport) -> bool {
        let Content::Files(own) = self else { return false };
        own.digest.is_none()
            && other.digest.is_none()
            && own.files.is_some()
            && other.files >= own.files
    }
}

impl<'a> Facts<'a> {
    /// The nodes on which a mount has had its data.
    pub(crate) fn nodes_of(&self, record: &MountRecord) -> Nodes {
        let Some(path) = record.data.host_path() else { return self.volume_nodes(&record.data) };
        let claimed = self.claims.distinct.containing(path).flat_map(|claim| &claim.node);
        let recorded = record.nodes.iter().filter(|node| self.survey.nodes.contains_key(node));
        let nodes = Nodes::from_iter(claimed.chain(recorded).cloned());
        if nodes.is_empty() { self.survey.holders(path) } else { nodes }
    }

    pub(crate) fn content_of(&self, record: &MountRecord) -> Content<'a> {
        let is_stranded = self.claims.distinct.at(&record.data).any(|claim| claim.node.is_none());
        match self.content(&record.data, &self.nodes_of(record)) {
            Content::Nothing if is_stranded => Content::Unknown,
            content => content,
        }
    }

    pub(crate) fn content(&self, data: &DataId, nodes: &Nodes) -> Content<'a> {
        let mut content = Content::Nothing;
        for node in nodes {
            match self.report(node, data) {
                Some(report) if report.kind.has_content() => return Content::Files(report),
                Some(_) => {}
                None => content = Content::Unknown,
            }
        }
        content
    }

    fn report(&self, node: &NodeId, data: &DataId) -> Option<&'a PathReport> {
        let node = self.survey.nodes.get(node)?;
        let reports = if data.host_path().is_some() { &node.paths } else { &node.volumes };
        reports.get(data.as_str())
    }

    /// Whether a host path has been moved or deleted.
    pub(crate) fn is_gone(&self, record: &MountRecord) -> bool {
        let nodes = self.nodes_of(record);
        let lacking = record.data.host_path().map(|path| self.survey.lacking(path));
        !nodes.is_empty() && lacking.is_some_and(|lacking| nodes.is_subset(&lacking))
    }

    /// The data and its nodes, for a sentence.
    pub(crate) fn place_of(&self, record: &MountRecord) -> String {
        let nodes = self.survey.hostnames(&self.nodes_of(record));
        if nodes.is_empty() {
            record.data.to_string()
        } else {
            format!("{} on {nodes}", record.data)
        }
    }
}
