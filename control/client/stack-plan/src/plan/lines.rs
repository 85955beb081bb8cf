//! A plan in words. It shows no values, since they may be passwords.
use super::{Action, Plan, ServicePlan, Step};
use crate::{Cluster, Spec as _, StoredFile};
use shoal_common::short_id;
use shoal_model::{Mode, previews::Replaces, stacks::History};

impl Plan {
    /// What a dry run prints.
    pub fn lines(&self, cluster: &Cluster, history: &History) -> Vec<String> {
        let steps =
            self.steps.iter().map(|step| format!("Would {} {}", step.verbs()[0], step.object()));
        let mut lines = Vec::from_iter(steps);
        for service in &self.services {
            lines.push(service.heading());
            lines.extend(service.task_lines(cluster));
            lines.extend(service.needs.iter().map(|need| format!("  waits for {}", need.service)));
        }
        for StoredFile { kind, name, .. } in &self.old_versions {
            if !history.keeps(*kind, name) {
                lines.push(format!(
                    "Would remove {kind} {name}, unless a service or its rollback needs it"
                ));
            }
        }
        lines
    }
}

impl Step {
    /// What a deployment prints before this step.
    pub fn announcement(&self) -> String {
        format!("{} {}", self.verbs()[1], self.object())
    }

    /// The start of its error message.
    pub fn failure(&self) -> String {
        let object = self.object();
        let heading = object.lines().next().unwrap_or(&object);
        format!("failed to {} {heading}", self.verbs()[0])
    }

    fn verbs(&self) -> [&'static str; 2] {
        match self {
            Step::NameImage { .. } => ["tag", "Tagging"],
            Step::CreateFile { .. } | Step::CreateNetwork(_) => ["create", "Creating"],
            Step::ReplaceBridge { .. } => ["replace", "Replacing"],
            Step::TakeOver { .. } => ["take over", "Taking over"],
            Step::LabelFile { .. } => ["update", "Updating"],
            Step::SetAttachable { .. } => ["make", "Making"],
            Step::RemoveService { .. } => ["remove", "Removing"],
            Step::AwaitStop { .. } => ["wait", "Waiting"],
        }
    }

    fn object(&self) -> String {
        match self {
            Step::NameImage { id, name } => format!("image {} as {name}", short_id(id)),
            Step::ReplaceBridge { overlay, .. } => format!(
                "the unused bridge network {} by an attachable overlay with {} subnet",
                overlay.name,
                if overlay.ipam.is_some() { "the same" } else { "a new" }
            ),
            Step::TakeOver { takeover, .. } => takeover.describe(),
            Step::CreateFile { kind, spec } => format!("{kind} {}", spec.name),
            Step::LabelFile { stored, .. } => {
                format!("the labels of {} {}", stored.kind, stored.name)
            }
            Step::CreateNetwork(network) => format!("network {}", network.name),
            Step::SetAttachable { name, attachable: true, .. } => {
                format!("network {name} attachable")
            }
            Step::SetAttachable { name, .. } => format!("network {name} no longer attachable"),
            Step::RemoveService { name, .. } => format!("service {name}"),
            Step::AwaitStop { .. } => "for the tasks of removed services to stop".to_owned(),
        }
    }
}

impl ServicePlan {
    fn heading(&self) -> String {
        let name = self.spec.name();
        match self.action {
            Action::Create => format!("Would create service {name}"),
            _ if !self.fields.is_empty() => {
                format!("Would update service {name}: {}", self.fields.join(", "))
            }
            Action::Update => format!("Would update service {name}"),
            Action::Repeat | Action::Keep => format!("Would not change service {name}"),
        }
    }

    fn task_lines(&self, cluster: &Cluster) -> Vec<String> {
        let Some(live) = cluster.services.get(self.spec.name()) else { return Vec::new() };
        let verb = match (self.action, self.replaces) {
            _ if self.action == Action::Keep || self.spec.is_scheduled() => return Vec::new(),
            _ if Mode::of(&self.spec).is_job() => return vec!["  runs the job again".to_owned()],
            (Action::Repeat, Replaces::All) => return vec!["  runs it again".to_owned()],
            (Action::Repeat, _) if live.has_failed_update => {
                return vec!["  ends its paused update or its rollback".to_owned()];
            }
            (_, Replaces::All) => "replaces",
            (_, Replaces::Misplaced) => "replaces, if its node no longer fits:",
            (_, Replaces::None) => return Vec::new(),
        };
        let wanted = live.tasks.iter().filter(|task| task.is_wanted);
        wanted.map(|task| format!("  {verb} {}", task.name)).collect()
    }
}
