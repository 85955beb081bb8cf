//! Turns the managers' verdicts into objections. The rules are in `control/decisions/src/volumes`.
//!
//! Only the client knows what the user accepts, and whether a volume is empty.
use super::{Guard, Use, left::is_template};
use crate::{Remedy, Replicas, Rule, Weight, objection::quoted, past::is_unfollowed};
use shoal_labels::{VOLUME_COPIES, VolumeCopies};
use shoal_model::data::{Danger, DangerKind, DataId};
use std::collections::HashMap;

impl Guard<'_> {
    pub(super) fn check_dangers(&mut self, uses: &[Use<'_>]) {
        let facts = self.facts;
        let mut by_data: HashMap<[&str; 2], &Use<'_>> = HashMap::new();
        for used in uses.iter().filter(|used| matches!(used.record.data, DataId::Volume(_))) {
            by_data.insert([&used.record.service, &used.record.data], used);
            if self.may_share(used) {
                self.plan.shared.insert(used.record.data.clone());
            }
        }
        for danger in facts
            .survey
            .dangers
            .iter()
            .filter(|danger| !facts.stack.skipped.contains(&danger.service))
        {
            // The change has to be made, since the old constraints may forbid the volume's move.
            if danger.kind == DangerKind::Waits {
                self.note(Weight::Detail, danger.to_string());
                self.plan.blocked.insert(danger.service.clone(), danger.to_string());
            }
            let Some(used) = by_data.get(&[danger.service.as_str(), danger.data.as_str()]) else {
                self.check_other_data(danger, uses);
                continue;
            };
            match &danger.kind {
                DangerKind::LeftBehind | DangerKind::Split => self.check_copies(used, danger),
                DangerKind::SameProgram { .. } if self.may_share(used) => {}
                // Only the first slot's volume is known to be empty.
                DangerKind::SameProgram { is_removed: true, .. }
                    if !is_template(used) && self.is_empty(&danger.data) => {}
                DangerKind::SameProgram { stack, is_removed } => {
                    let key = &used.record.source;
                    let edit = format!(
                        "# for this stack only, give volumes.{key} another `name`, as by a second file or a variable"
                    );
                    self.object_to_stack(edit, danger, stack, *is_removed);
                }
                DangerKind::Growth => self.note(Weight::Warning, danger.to_string()),
                DangerKind::Shared | DangerKind::Waits => {}
            }
        }
    }

    /// Checks another stack's program on a host path, or on a volume that the plan has no record of,
    /// such as a later slot's volume or one that is named after a node.
    fn check_other_data(&mut self, danger: &Danger, uses: &[Use<'_>]) {
        let DangerKind::SameProgram { stack, is_removed } = &danger.kind else { return };
        let facts = self.facts;
        let Danger { service, data, .. } = danger;
        let used = uses.iter().find(|it| it.record.service == *service && it.record.data == *data);
        let needs_consent = if let Some(used) = used {
            let mut neighbours = facts.survey.neighbours.iter();
            let both_run = !used.service.is_stopped
                && neighbours.any(|other| other.stack == *stack && other.record.data == *data);
            // `writers` decides for services that run, because it also knows their nodes.
            !both_run && !self.may_share(used) && !self.is_configuration(data)
        } else {
            let mut services = facts.stack.services.iter();
            services.any(|it| it.name == *service && is_unfollowed(service, it.mounts(), data))
                && !facts.allowed.share.covers(data)
        };
        if needs_consent {
            let edit = format!("# for this stack only, mount another volume or path than {data}");
            self.object_to_stack(edit, danger, stack, *is_removed);
        }
    }

    fn is_empty(&self, volume: &DataId) -> bool {
        let copies = self.facts.survey.copies.get(volume.as_str());
        copies.is_some_and(|nodes| !self.facts.content(volume, nodes).may_exist())
    }

    fn check_copies(&mut self, used: &Use<'_>, danger: &Danger) {
        let facts = self.facts;
        let Danger { service, data, .. } = danger;
        let has_data = facts.content(data, &danger.nodes).may_exist();
        if !has_data || self.may_leave(&used.record) {
            tracing::debug!(service, %data, has_data, "tasks may leave a volume's copies");
            // The leader accepts only this as consent.
            if danger.kind == DangerKind::LeftBehind || has_data {
                let change = self.plan.services.entry(service.clone()).or_default();
                change.labels.insert(VOLUME_COPIES, VolumeCopies::PerNode.as_str().to_owned());
            }
            return;
        }
        let label = format!("# in {service}, add {VOLUME_COPIES}=one to deploy.labels");
        let hosts = facts.survey.hostnames(&danger.nodes);
        let remedies = if danger.kind == DangerKind::Split {
            let intention = "To give each node its own volume";
            vec![
                Remedy::step("To run all replicas beside the data, edit the file", label),
                Remedy { intention, ..Remedy::leave(data) },
            ]
        } else {
            let step = format!("# in {service}, let the constraints allow {hosts}");
            let suitable = facts.survey.suitable([service.as_str()]);
            let target = quoted(&facts.survey.hostnames(suitable.first()));
            let source = quoted(&facts.survey.hostnames(danger.nodes.first()));
            let along = if danger.nodes.len() == 1 && used.service.replicas != Replicas::Global {
                let intention = "To take the data along, edit the file. The deployment then tells \
                                 you how to move the volume";
                Remedy::step(intention, label)
            } else {
                let copy = format!(
                    "shoal volume backup --node {source} {data} | shoal volume restore --node {target} {data}"
                );
                Remedy::step("To take one of the copies along", copy)
            };
            vec![
                Remedy::step("To stay with the data, edit the file", step),
                along,
                Remedy::leave(data),
            ]
        };
        self.object(Rule::LeftData, danger.what.clone(), remedies);
    }

    fn object_to_stack(&mut self, edit: String, danger: &Danger, stack: &str, is_removed: bool) {
        let own = Remedy::step("To give this stack its own data", edit);
        let flag = format!("--share-data {}", danger.data.quoted());
        let share = if is_removed {
            Remedy::flag("If this stack replaces the other, and continues with its data", flag)
        } else {
            Remedy::flag("If both may write it at the same time", flag)
        };
        tracing::debug!(stack, is_removed, "another stack has the same program on a volume");
        self.object(Rule::SecondWriter, danger.what.clone(), vec![own, share]);
    }
}
