//! The bind mounts of `stack deploy`: asks the cluster, lets `shoal_bind_mounts` plan, and carries that out.
mod files;
mod specs;

use crate::{
    args::StackDeploy,
    client::Client,
    error::{CliError, CliResult},
    text::escape,
};
use files::LocalFiles;
use futures_util::future::try_join_all;
use serde_json::Value;
use shoal_bind_mounts::{Plan, Seed, Survey, Weight};
use shoal_files::{MergeSummary, ROOT};
use shoal_stackfile::Stack;
use std::{collections::BTreeMap, path::Path};

/// The number of conflicting files that an error names.
const MAX_NAMED: usize = 20;

/// What a deployment does about its stack's data.
#[derive(Default)]
pub(super) struct Binds {
    plan: Plan,
    files: LocalFiles,
}

impl Binds {
    /// Gives the services their final mounts and labels. Changes nothing in the cluster.
    pub(super) async fn plan(
        client: &Client,
        args: &StackDeploy,
        directory: &Path,
        stack: &mut Stack,
        present: &BTreeMap<String, Value>,
    ) -> CliResult<Binds> {
        let wanted = specs::read(&args.stack, directory, stack, present)?;
        let survey = match client.post("/shoal/binds/survey", &wanted.survey_request()).await {
            // An earlier version lacks the route, and so forbids it to a deployer.
            Err(CliError::Daemon { status: 403 | 404, .. }) => Survey::default(),
            body => serde_json::from_slice(&body?).map_err(CliError::bad_response)?,
        };
        let mut files = LocalFiles::new(&args.stack, &survey.files);
        let plan = shoal_bind_mounts::plan(&wanted, &survey, &mut files);
        let plan = plan.map_err(|error| CliError::usage(error.to_string()))?;
        specs::change(stack, &plan);
        for note in &plan.notes {
            match note.weight {
                Weight::Warning => eprintln!("Warning: {}", note.text),
                Weight::Action if !args.quiet => println!("{}", note.text),
                _ if args.dry_run => println!("{}", note.text),
                Weight::Action | Weight::Detail => {}
            }
        }
        let binds = Binds { plan, files };
        for (volume, seed) in &binds.plan.seeds {
            let MergeSummary { written, removed, .. } = binds.preview(client, volume, seed).await?;
            if written + removed > 0 && (args.dry_run || !args.quiet) {
                println!("{}: {written} to update and {removed} to remove in {volume}", seed.shown);
            }
        }
        Ok(binds)
    }

    /// Whether any service mounts files of the project.
    pub(super) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Sends the files, and creates the directories. Running tasks notice neither.
    pub(super) async fn prepare(&self, client: &Client) -> CliResult<()> {
        self.files.send(client).await?;
        try_join_all(self.plan.paths.iter().map(|path| client.post("/shoal/binds/keep", path)))
            .await?;
        Ok(())
    }

    /// A task may have written a file between the first check and its own end.
    pub(super) async fn verify(&self, client: &Client) -> CliResult<()> {
        for (volume, seed) in &self.plan.seeds {
            let left = self.preview(client, volume, seed).await?;
            if left.written + left.removed > 0 {
                eprintln!(
                    "Warning: the edits in {} reach {volume} when its next task starts, for example \
                     after `shoal service update --force`",
                    seed.shown
                );
            }
        }
        Ok(())
    }

    /// What the local files would change in a volume. Fails on a conflict.
    async fn preview(&self, client: &Client, volume: &str, seed: &Seed) -> CliResult<MergeSummary> {
        let mut most = MergeSummary::default();
        for node in &seed.nodes {
            let path =
                format!("/shoal/binds/seed-preview?volume={volume}&node={}", escape(&node.0));
            let summary: MergeSummary =
                match client.post_json(&path, &self.files.tree(&seed.source)).await {
                    Ok(summary) => summary,
                    // The node is still to create the volume, as after `volume start-empty`.
                    Err(error) if error.is_not_found() => continue,
                    // A node that is down must not block the deployment of other services.
                    Err(CliError::Daemon { status: 503, .. }) if !seed.has_changed => continue,
                    Err(error) => {
                        return Err(CliError::io(
                            format!("cannot compare {} with {volume}", seed.shown),
                            error,
                        ));
                    }
                };
            if !summary.conflicts.is_empty() {
                return Err(conflict(volume, seed, &summary.conflicts));
            }
            most.written = most.written.max(summary.written);
            most.removed = most.removed.max(summary.removed);
        }
        Ok(most)
    }
}

fn conflict(volume: &str, seed: &Seed, paths: &[String]) -> CliError {
    let mut text =
        format!("conflict: these files were changed both here and by a task in {volume}:\n");
    for path in paths.iter().take(MAX_NAMED) {
        text.push_str(&format!("  {}\n", path.replacen(ROOT, &seed.shown, 1).escape_debug()));
    }
    if paths.len() > MAX_NAMED {
        text.push_str(&format!("  and {} more\n", paths.len() - MAX_NAMED));
    }
    text.push_str(
        "To keep the task's version, undo your edit, or copy that version here with \
         `shoal service exec SERVICE cat FILE`. To use your version, write it into the task with \
         `shoal service exec -i SERVICE tee FILE`. Then deploy again.",
    );
    CliError::usage(text)
}
