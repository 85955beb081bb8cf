//! Reads the project's files, and sends the ones that the cluster lacks.
mod comparisons;
mod gitignore;

use crate::{
    client::Client,
    commands::{
        messages::{self, Shown},
        stack::output::Output,
        upload,
    },
    error::{CliError, CliResult},
    text::{escape, list, size},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use shoal_bind_mounts::{Comparison, NotCompared, Packed, Plan, Project};
use shoal_files::{
    Budget, MergeSummary, PackedFiles, PathKind, PathReport, ROOT, Tree, scan_project,
};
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
pub(crate) struct LocalFiles {
    stack: String,
    budget: Budget,
    /// What the cluster has.
    present: Vec<FilesImage>,
    /// What was read, by its local path.
    trees: BTreeMap<String, Tree>,
    /// What has to be sent, by repository.
    uploads: BTreeMap<String, Upload>,
    /// The comparisons that a plan has wanted, and that are still to be made.
    questions: BTreeSet<Comparison>,
    answers: BTreeMap<Comparison, Result<MergeSummary, NotCompared>>,
}

struct Upload {
    source: String,
    image: FilesImage,
    files: Arc<PackedFiles>,
}

impl LocalFiles {
    pub(crate) fn new(stack: &str, present: &[String]) -> LocalFiles {
        let present = present.iter().filter_map(|name| FilesImage::parse(name)).collect();
        LocalFiles { stack: stack.to_owned(), present, ..LocalFiles::default() }
    }

    /// Sends the files that the plan mounts, and the user's decisions about missing ones.
    pub(crate) async fn send(
        &self,
        client: &Client,
        plan: &Plan,
        output: &Output,
    ) -> CliResult<()> {
        let mounts = plan.services.values().flat_map(|change| change.mounts.values().flatten());
        let mounted = BTreeSet::from_iter(mounts.filter_map(FilesImage::named_by));
        let wanted =
            self.uploads.values().filter(|upload| mounted.contains(&*upload.image.to_string()));
        let uploads = Vec::from_iter(wanted.map(|upload| async move {
            let sent = upload.send(client, output).await;
            sent.map_err(|error| CliError::io(format!("cannot send {}", upload.source), error))
        }));
        stream::iter(uploads).buffer_unordered(PARALLEL_UPLOADS).try_collect::<()>().await?;
        comparisons::settle(client, plan).await
    }
}

impl Upload {
    async fn send(&self, client: &Client, output: &Output) -> CliResult<()> {
        let files = Arc::clone(&self.files);
        let missing: BTreeSet<String> =
            client.post_json("/shoal/layers/missing", &files.layer_ids()).await?;
        output.step(format!(
            "Sending {} ({})",
            self.source,
            size(files.bytes_in(&missing).cast_signed())
        ));
        let write = move |out: &mut dyn Write| files.write(out, &missing);
        let response = upload::written(client, "/images/load?quiet=1", &[], write).await?;
        messages::show(response, Shown::Nowhere).await?;
        let path = format!("/shoal/image-copies/{}", escape(&self.image.to_string()));
        let copies: Value = client.ask(&path).await?;
        for warning in list(&copies, "/Warnings").iter().filter_map(Value::as_str) {
            output.warn(format!("a manager has no copy of {}: {warning}", self.source));
        }
        Ok(())
    }
}

impl Project for LocalFiles {
    fn kind(&self, path: &str) -> PathKind {
        PathKind::of(Path::new(path))
    }

    fn report(&self, path: &str) -> PathReport {
        let path = Path::new(path);
        PathReport {
            digest: PathReport::digest_of(path),
            files: PathReport::files_in(path),
            ..PathReport::of(path)
        }
    }

    /// Finds no difference until [`LocalFiles::ask`] has run, after which the plan is made again.
    fn compare(&mut self, comparison: &Comparison) -> Result<MergeSummary, NotCompared> {
        self.answers.get(comparison).cloned().unwrap_or_else(|| {
            self.questions.insert(comparison.clone());
            Ok(MergeSummary::default())
        })
    }

    fn is_fresh_checkout(&self, path: &str, lacking: &[String]) -> bool {
        let mut rules = gitignore::Rules::default();
        let mut is_ignored =
            |file: &String| rules.ignores(Path::new(&file.replacen(ROOT, path, 1)));
        let mut present = self.trees.get(path).into_iter().flat_map(Tree::filled_files);
        lacking.iter().any(&mut is_ignored) && !present.any(is_ignored)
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
