//! Compose refuses a missing external volume. A service with a copy on each node creates it there.
use super::{Guard, Use};
use crate::{Remedy, Rule};
use shoal_model::engines::Engine;

impl Guard<'_> {
    pub(super) fn check_external(&mut self, uses: &[Use<'_>]) {
        let facts = self.facts;
        if !facts.stack.is_of_files || facts.survey.nodes.is_empty() {
            return;
        }
        for Use { service, record, .. } in uses {
            let name = record.data.as_str();
            let is_external =
                facts.stack.volumes.get(name).is_some_and(|volume| volume.is_external);
            if !is_external || !facts.stack.wants_one_copy(service) || !self.is_new(record) {
                continue;
            }
            let mut danger = format!("the external volume {name} was not found");
            let mut remedies = Vec::new();
            let silent = facts.survey.silent_nodes();
            if let Some((node, _)) = facts
                .survey
                .engines()
                .find(|(_, report)| report.volume(Engine::Docker, name).is_some())
            {
                danger
                    .push_str(&format!(", except in Docker on {}", facts.survey.hostnames([node])));
                remedies.extend(self.take_over(&facts.stack.project));
            } else if !silent.is_empty() {
                danger.push_str(&format!(
                    ", and {} did not respond",
                    facts.survey.hostnames(&silent)
                ));
            }
            let restore = format!("tar -C DIRECTORY -c . | shoal volume restore {name}");
            remedies.push(Remedy::step("To fill it with existing data", restore));
            remedies.push(Remedy::step(
                "To start with an empty one",
                format!("shoal volume create {name}"),
            ));
            self.object(Rule::ExternalVolume, danger, remedies);
        }
    }
}
