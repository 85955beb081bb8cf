//! Reads the project's files, and sends the ones that the cluster lacks.
use crate::{
    client::Client,
    commands::{
        messages::{self, Shown},
        upload,
    },
    error::{CliError, CliResult},
    text::{escape, list, size},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use shoal_bind_mounts::{Packed, Project};
use shoal_files::{Budget, PackedFiles, PathKind, Tree, scan_project};
use shoal_model::binds::FilesImage;
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io::Write,
    path::Path,
    sync::Arc,
};

/// Each upload over SSH is a login, and sshd starts to reject them at ten.
const PARALLEL_UPLOADS: usize = 4;

#[derive(Default)]
pub(super) struct LocalFiles {
    stack: String,
    budget: Budget,
    /// What the cluster has.
    present: Vec<FilesImage>,
    /// What was read, by its local path.
    trees: BTreeMap<String, Tree>,
    /// What has to be sent, by repository.
    uploads: BTreeMap<String, Upload>,
}

struct Upload {
    source: String,
    image: FilesImage,
    files: Arc<PackedFiles>,
}

impl LocalFiles {
    pub(super) fn new(stack: &str, present: &[String]) -> LocalFiles {
        let present = present.iter().filter_map(|name| FilesImage::parse(name)).collect();
        LocalFiles { stack: stack.to_owned(), present, ..LocalFiles::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.trees.is_empty()
    }

    pub(super) fn tree(&self, path: &str) -> Option<&Tree> {
        self.trees.get(path)
    }

    pub(super) async fn send(&self, client: &Client) -> CliResult<()> {
        let uploads = Vec::from_iter(self.uploads.values().map(|upload| async move {
            let sent = upload.send(client).await;
            sent.map_err(|error| CliError::io(format!("cannot send {}", upload.source), error))
        }));
        stream::iter(uploads).buffer_unordered(PARALLEL_UPLOADS).try_collect().await
    }
}

impl Upload {
    async fn send(&self, client: &Client) -> CliResult<()> {
        let files = Arc::clone(&self.files);
        let missing: BTreeSet<String> =
            client.post_json("/shoal/layers/missing", &files.layer_ids()).await?;
        println!("Sending {} ({})", self.source, size(files.bytes_in(&missing).cast_signed()));
        let write = move |out: &mut dyn Write| files.write(out, &missing);
        let response = upload::written(client, "/images/load?quiet=1", &[], write).await?;
        messages::show(response, Shown::Nowhere).await?;
        let path = format!("/shoal/image-copies/{}", escape(&self.image.to_string()));
        let copies: Value = client.ask(&path).await?;
        for warning in list(&copies, "/Warnings").iter().filter_map(Value::as_str) {
            eprintln!("Warning: a manager has no copy of {}: {warning}", self.source);
        }
        Ok(())
    }
}

impl Project for LocalFiles {
    fn kind(&self, path: &str) -> PathKind {
        PathKind::of(Path::new(path))
    }

    fn pack(&mut self, path: &str, boundary: &str) -> Result<Packed, Box<dyn Error>> {
        if !self.trees.contains_key(path) {
            // A link to nothing is reported, since it may lead to a disk that is not mounted.
            let tree = if self.kind(path) == PathKind::Missing && !Path::new(path).is_symlink() {
                Tree::empty_directory()
            } else {
                scan_project(Path::new(path), Path::new(boundary), &mut self.budget)?
            };
            self.trees.insert(path.to_owned(), tree);
        }
        let tree = &self.trees[path];
        let noun = if tree.files() == 1 { "file" } else { "files" };
        let amount = format!("{} {noun}, {}", tree.files(), size(tree.bytes().cast_signed()));
        let repository = FilesImage::repository(&self.stack, &tree.digest());
        if let Some(image) = self.present.iter().find(|image| image.repository == repository) {
            return Ok(Packed { image: image.clone(), amount, is_new: false });
        }
        if !self.uploads.contains_key(&repository) {
            let files = Arc::new(PackedFiles::new(Path::new(path), tree, &repository)?);
            let image = FilesImage { repository: repository.clone(), id: files.id() };
            self.uploads
                .insert(repository.clone(), Upload { source: path.to_owned(), image, files });
        }
        Ok(Packed { image: self.uploads[&repository].image.clone(), amount, is_new: true })
    }
}
