//! No file is deleted only because this checkout lacks it, and no edit is dropped.
use super::{Note, Planner, Seed, Weight};
use crate::{
    Comparison, Counterpart, NodeId, NotCompared, Objection, Packed, PlanError, Remedy, Rule,
    objection::{listed, quoted},
    storage::Bind,
};
use shoal_files::{MergeSummary, PathKind, ROOT};
use shoal_model::binds::FilesImage;
use std::collections::BTreeSet;

/// The number of files that an objection names.
const MAX_NAMED: usize = 10;

impl Planner<'_> {
    /// Compares the project with each volume that gets its files.
    pub(super) fn check_seeds(&mut self) -> Result<(), PlanError> {
        for (volume, mut seed) in std::mem::take(&mut self.plan.seeds) {
            for node in seed.nodes.clone() {
                match self.compare(&seed.source, Counterpart::Volume(volume.clone(), node.clone()))
                {
                    Ok(summary) => self.check_seed(&volume, &mut seed, summary),
                    // A node that is down must not block the deployment of other services.
                    Err(NotCompared::Unreachable(_)) if !seed.has_changed => {}
                    Err(cause) => {
                        return Err(PlanError::NotCompared { path: seed.shown, volume, cause });
                    }
                }
            }
            self.plan.seeds.insert(volume, seed);
        }
        Ok(())
    }

    fn check_seed(&mut self, volume: &str, seed: &mut Seed, summary: MergeSummary) {
        let allowed = &self.facts.allowed;
        let shown = &seed.shown;
        let mut conflicts = summary.conflicts;
        let rewritten = BTreeSet::from_iter(summary.rewritten);
        let mut undecided = Vec::new();
        for file in summary.lacking {
            let local = file.replacen(ROOT, &seed.source, 1);
            if allowed.deletes(&local) && rewritten.contains(&file) {
                conflicts.push(file);
            } else if allowed.deletes(&local) {
                seed.settlement.delete.insert(file);
            } else if allowed.keep.covers(&local) {
                seed.settlement.keep.insert(file);
            } else {
                undecided.push(file);
            }
        }
        if !conflicts.is_empty() {
            return self.object_to_conflicts(volume, seed, &conflicts);
        }
        if !undecided.is_empty() && self.project.kind(&seed.source).has_content() {
            let danger = format!(
                "{shown} lacks {} that would be deleted from {volume}",
                counted(undecided.len())
            );
            let keep = keep_files("To keep them in the volume from now on", shown);
            self.object(danger, shown, &undecided, vec![keep, delete_files(shown)]);
        }
        let removed = seed.settlement.delete.len();
        if summary.written + removed > 0 {
            let text = format!(
                "{shown}: {} to update and {removed} to remove in {volume}",
                summary.written
            );
            self.plan.notes.push(Note { weight: Weight::Action, text });
        }
    }

    fn object_to_conflicts(&mut self, volume: &str, seed: &Seed, files: &[String]) {
        let shown = &seed.shown;
        let danger = format!(
            "conflict: {} in {shown} changed both here and by a task in {volume}",
            counted(files.len())
        );
        let mut remedies = vec![Remedy::step(
            "To keep the task's version",
            "# undo your edit, or fetch that version with: shoal service exec SERVICE cat FILE"
                .to_owned(),
        )];
        if self.facts.project_node.is_some() {
            let intention =
                "To use this node's directory instead of the volume, which is not deleted";
            remedies.push(Remedy { intention, ..Remedy::leave(volume) });
        } else {
            let step = "# write it into the task with: shoal service exec -i SERVICE tee FILE";
            remedies.push(Remedy::step("To use your version of a text file", step.to_owned()));
        }
        self.object(danger, shown, files, remedies);
    }

    /// Returns the deployed read-only files, if they stay in place of this checkout's.
    pub(super) fn files_to_keep(&mut self, bind: &Bind<'_>, packed: &Packed) -> Option<FilesImage> {
        let allowed = &self.facts.allowed;
        let deployed = self.facts.sent_before(bind)?;
        if deployed.repository == packed.image.repository {
            return None;
        }
        let shown = &self.facts.stack.shown(&bind.source);
        let is_empty = !self.project.kind(&bind.source).has_content();
        let mut lacking = match self.compare(&bind.source, Counterpart::Image(deployed.clone())) {
            Ok(summary) => summary.lacking,
            Err(_) if is_empty => vec![ROOT.to_owned()],
            Err(cause) => {
                self.note(
                    Weight::Warning,
                    bind,
                    &format!("not checked for missing files: {cause}"),
                );
                return None;
            }
        };
        let local = |file: &String| file.replacen(ROOT, &bind.source, 1);
        lacking.retain(|file| !allowed.deletes(&local(file)));
        if lacking.is_empty() {
            return None;
        }
        if is_empty || lacking.iter().any(|file| allowed.keep.covers(&local(file))) {
            let text = format!(
                "this checkout lacks files, so the deployed version stays (--delete-files {} replaces it)",
                quoted(shown)
            );
            self.note(Weight::Warning, bind, &text);
            return Some(deployed);
        }
        if self.project.is_fresh_checkout(&bind.source, &lacking) {
            let danger = format!(
                "{shown} lacks deployed files that Git ignores, which would be removed from {}",
                bind.service.name
            );
            let keep = keep_files("To keep the deployed version of the whole path", shown);
            self.object(danger, shown, &lacking, vec![keep, delete_files(shown)]);
        } else {
            let files = listed(lacking.iter().map(|file| named(file, shown)));
            self.note(Weight::Action, bind, &format!("removes {files}"));
        }
        None
    }

    /// A read-only path becomes writable, and then starts with this checkout's files.
    pub(super) fn check_formerly_sent(&mut self, bind: &Bind<'_>) {
        let facts = self.facts;
        let Some(deployed) = facts.sent_before(bind) else { return };
        let is_on_host =
            bind.host_path().is_some_and(|path| !facts.survey.holders(path).is_empty());
        if !bind.is_of_project || is_on_host || self.project.kind(&bind.source).has_content() {
            return;
        }
        let compared = self.compare(&bind.source, Counterpart::Image(deployed));
        if !compared.is_ok_and(|summary| summary.lacking.is_empty()) {
            let shown = &facts.stack.shown(&bind.source);
            let danger = format!(
                "{shown} is empty here, so its deployed files would be removed from {}",
                bind.service.name
            );
            let keep = Remedy::step(
                "To keep them",
                format!("# add them to this checkout, or mount {shown} with :ro"),
            );
            self.object(danger, shown, &[], vec![keep, delete_files(shown)]);
        }
    }

    /// Tasks use a node's copy of this project path, which a deployment never changes.
    pub(super) fn check_unsent_edits(&mut self, bind: &Bind<'_>, path: &str, node: &NodeId) {
        let facts = self.facts;
        let kind = self.project.kind(&bind.source);
        if !kind.has_content() || facts.allowed.keep.covers(&bind.source) {
            return;
        }
        let Ok(mut summary) =
            self.compare(&bind.source, Counterpart::HostPath(path.to_owned(), node.clone()))
        else {
            return self.warn_of_local_files(bind);
        };
        let shown = &facts.stack.shown(&bind.source);
        let host = facts.survey.hostnames([node]);
        if !summary.rewritten.is_empty() {
            let files = listed(summary.rewritten.iter().map(|file| named(file, shown)));
            self.note(
                Weight::Warning,
                bind,
                &format!("{host} has a newer version of {files}, so yours is NOT sent"),
            );
        }
        summary
            .unsent
            .retain(|file| !facts.allowed.keep.covers(&file.replacen(ROOT, &bind.source, 1)));
        if summary.unsent.is_empty() {
            return;
        }
        let danger = format!(
            "your edits to {} in {shown} are not sent, because tasks use {path} on {host}",
            counted(summary.unsent.len())
        );
        let slash = if kind == PathKind::Directory { "/" } else { "" };
        let login = if facts.project_node.as_ref() == Some(node) {
            String::new()
        } else {
            format!("{}:", quoted(&host))
        };
        let copy =
            format!("rsync -rlcu {}{slash} {login}{}{slash}", quoted(&bind.source), quoted(path));
        let remedies = vec![
            keep_files("To keep the node's files, and deploy everything else", shown),
            Remedy::step("To overwrite them with yours (never a database's files)", copy),
        ];
        self.object(danger, shown, &summary.unsent, remedies);
    }

    fn compare(
        &mut self,
        source: &str,
        counterpart: Counterpart,
    ) -> Result<MergeSummary, NotCompared> {
        self.project.compare(&Comparison { source: source.to_owned(), counterpart })
    }

    fn object(&mut self, danger: String, shown: &str, files: &[String], remedies: Vec<Remedy>) {
        let mut objection = Objection::new(Rule::Files, danger, remedies);
        objection.files.extend(files.iter().take(MAX_NAMED).map(|file| named(file, shown)));
        if files.len() > MAX_NAMED {
            objection.files.push(format!("and {} more", files.len() - MAX_NAMED));
        }
        self.plan.objections.push(objection);
    }
}

fn keep_files(intention: &'static str, shown: &str) -> Remedy {
    Remedy::flag(intention, format!("--keep-files {}", quoted(shown)))
}

fn delete_files(shown: &str) -> Remedy {
    Remedy::flag("To delete them", format!("--delete-files {}", quoted(shown)))
}

fn named(file: &str, shown: &str) -> String {
    file.replacen(ROOT, shown, 1).escape_debug().to_string()
}

fn counted(files: usize) -> String {
    if files == 1 { "1 file".to_owned() } else { format!("{files} files") }
}
