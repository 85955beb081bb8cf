//! Asks the cluster how the project's files differ from the deployed ones.
use super::{LocalFiles, PARALLEL_UPLOADS};
use crate::{
    client::Client,
    commands::stack::output::Output,
    error::{CliError, CliResult},
    text::escape,
};
use futures_util::{StreamExt as _, stream};
use shoal_bind_mounts::{Comparison, Counterpart, NodeId, NotCompared, Plan};
use shoal_files::{Budget, DatedFiles, MergeSummary, ROOT, Tree, scan};
use std::{error::Error, fs};

impl LocalFiles {
    /// Makes the comparisons that the last plan has wanted. Returns whether to plan again.
    pub(crate) async fn ask(&mut self, client: &Client) -> CliResult<bool> {
        let questions = std::mem::take(&mut self.questions);
        let requests =
            Vec::from_iter(questions.iter().map(|question| self.request(client, question)));
        let responses: Vec<_> = stream::iter(requests).buffered(PARALLEL_UPLOADS).collect().await;
        let mut has_news = false;
        for (question, response) in questions.into_iter().zip(responses) {
            let answer = match response {
                Ok(summary) => Ok(summary),
                Err(error @ CliError::Daemon { status: 503, .. }) => {
                    Err(NotCompared::Unreachable(error.to_string()))
                }
                Err(error @ (CliError::Daemon { .. } | CliError::Usage(_))) => {
                    Err(NotCompared::Failed(error.to_string()))
                }
                Err(error) => return Err(error),
            };
            has_news |= !answer.as_ref().is_ok_and(|summary| *summary == MergeSummary::default());
            self.answers.insert(question, answer);
        }
        Ok(has_news)
    }

    async fn request(&self, client: &Client, comparison: &Comparison) -> CliResult<MergeSummary> {
        // The plan packs every path that has content before it compares it with an image or volume.
        let empty = Tree::empty_directory();
        let tree = self.trees.get(&comparison.source).unwrap_or(&empty);
        match &comparison.counterpart {
            Counterpart::Volume(volume, node) => {
                match client.post_json(&volume_route("seed-preview", volume, node), tree).await {
                    // The node is still to create the volume, as after `volume start-empty`.
                    Err(error) if error.is_not_found() => Ok(MergeSummary::default()),
                    response => response,
                }
            }
            Counterpart::Image(image) => {
                let route =
                    format!("/shoal/binds/image-preview?image={}", escape(&image.to_string()));
                client.post_json(&route, tree).await
            }
            Counterpart::HostPath(path, node) => {
                let files = dated(&comparison.source)
                    .map_err(|error| CliError::usage(error.to_string()))?;
                let route = format!(
                    "/shoal/binds/path-preview?path={}&node={}",
                    escape(path),
                    escape(&node.0)
                );
                client.post_json(&route, &files).await
            }
        }
    }

    /// A task may have written a file between the first comparison and its own end.
    pub(crate) async fn verify(
        &self,
        client: &Client,
        plan: &Plan,
        output: &Output,
    ) -> CliResult<()> {
        for (volume, seed) in &plan.seeds {
            let shown = &seed.shown;
            for node in &seed.nodes {
                let counterpart = Counterpart::Volume(volume.clone(), node.clone());
                let comparison = Comparison { source: seed.source.clone(), counterpart };
                let before = self.answers.get(&comparison).and_then(|answer| answer.as_ref().ok());
                if before.is_none_or(|summary| *summary == MergeSummary::default()) {
                    continue;
                }
                let left = self.request(client, &comparison).await;
                let left = left.map_err(|error| {
                    CliError::io(format!("cannot compare {shown} with {volume}"), error)
                })?;
                if let Some(file) = left.conflicts.first() {
                    return Err(CliError::usage(format!(
                        "conflict: a task changed {} during the deployment, and its version stays in {volume}. \
                         Deploy again to see your choices",
                        file.replacen(ROOT, shown, 1).escape_debug()
                    )));
                }
                let is_undeleted =
                    left.lacking.iter().any(|file| seed.settlement.delete.contains(file));
                if is_undeleted || left.written > 0 {
                    output.warn(format!(
                        "the edits in {shown} reach {volume} when its next task starts, for example \
                         after `shoal service update --force`"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Tells the nodes which of the files that this checkout lacks are kept or deleted.
pub(super) async fn settle(client: &Client, plan: &Plan) -> CliResult<()> {
    for (volume, seed) in &plan.seeds {
        if seed.settlement.keep.is_empty() && seed.settlement.delete.is_empty() {
            continue;
        }
        for node in &seed.nodes {
            let sent =
                client.post(&volume_route("seed-settle", volume, node), &seed.settlement).await;
            sent.map_err(|error| {
                CliError::io(format!("cannot record which files stay in {volume}"), error)
            })?;
        }
    }
    Ok(())
}

fn volume_route(name: &str, volume: &str, node: &NodeId) -> String {
    format!("/shoal/binds/{name}?volume={volume}&node={}", escape(&node.0))
}

fn dated(source: &str) -> Result<DatedFiles, Box<dyn Error>> {
    let source = fs::canonicalize(source)?;
    Ok(DatedFiles::of(&source, &scan(&source, &mut Budget::default())?)?)
}
