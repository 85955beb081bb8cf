//! The project's files on the machine that deploys.
use super::world::{PROJECT_NODE, Place, World, report};
use shoal_bind_mounts::{Comparison, Counterpart, NotCompared, Packed, Project};
use shoal_files::{MergeSummary, PathKind, PathReport, Tree};
use shoal_model::binds::FilesImage;
use std::error::Error;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Machine {
    Node,
    /// It has old uploads and a key, which Git ignores.
    Laptop,
    /// It has only what Git tracks.
    Fresh,
}

pub(super) struct Checkout<'a> {
    pub(super) world: &'a mut World,
    pub(super) machine: Machine,
}

impl Checkout<'_> {
    fn tree(&self, path: &str) -> Option<Tree> {
        let names: &[&str] = match (self.machine, path.rsplit('/').next()?) {
            (Machine::Fresh, "certs") => return None,
            (_, "certs") => &["key"],
            (Machine::Node, _) => {
                return self.world.files(&Place::new(PROJECT_NODE, path)).cloned();
            }
            (Machine::Laptop, "web-data0") => &["README", "upload"],
            (_, name) if name.starts_with("web") => &["README"],
            _ => return None,
        };
        let mut tree = Tree::empty_directory();
        for name in names {
            tree.insert_file(&format!("content/{name}"), name.as_bytes());
        }
        Some(tree)
    }

    fn tree_or_empty(&self, path: &str) -> Tree {
        self.tree(path).unwrap_or_else(Tree::empty_directory)
    }
}

impl Project for Checkout<'_> {
    fn kind(&self, path: &str) -> PathKind {
        self.report(path).kind
    }

    fn report(&self, path: &str) -> PathReport {
        report(self.tree(path).as_ref())
    }

    fn pack(&mut self, path: &str, _: &str) -> Result<Packed, Box<dyn Error>> {
        let tree = self.tree_or_empty(path);
        let id = tree.digest();
        let is_new = self.world.images.insert(id.clone(), tree).is_none();
        let image = FilesImage { repository: FilesImage::repository("shop", &id), id };
        Ok(Packed { image, amount: String::new(), is_new })
    }

    fn compare(&mut self, comparison: &Comparison) -> Result<MergeSummary, NotCompared> {
        let tree = self.tree_or_empty(&comparison.source);
        let mut summary = MergeSummary::default();
        match &comparison.counterpart {
            Counterpart::Volume(name, node) => {
                let mut copy = self.world.disks[&Place::new(&node.0, name)].clone();
                summary = copy.sent.merge_list("preview", &tree, &mut copy.files).unwrap();
            }
            Counterpart::HostPath(path, node) => {
                let on_host = self.world.files(&Place::new(&node.0, path));
                summary.unsent = tree.files_lacking_in(on_host.unwrap_or(&Tree::default()));
            }
            Counterpart::Image(image) => {
                summary.lacking = self.world.images[&image.id].files_lacking_in(&tree)
            }
        }
        Ok(summary)
    }
}
