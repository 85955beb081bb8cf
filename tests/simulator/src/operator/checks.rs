//! The invariants. No command of this world names a copy to delete.
use super::{
    Site,
    hosts::Writes,
    stack::{BACKUP, VOLUMES},
};
use crate::Violation;
use shoal_model::backups::is_named;

impl Site {
    pub(super) fn violate(&mut self, invariant: &'static str, text: String) {
        self.violation.get_or_insert(Violation { invariant, text });
    }

    /// Another copy has to have its last write, or a later one. What tasks write after they were
    /// given an older or empty copy does not count as later.
    pub(super) fn check_destroyed(&mut self, volume: &str, writes: &Writes, cause: &str) {
        let Some(&last) = writes.last() else { return };
        let is_as_new =
            |other: &Writes| other.range(last..=self.switched.max(last)).next().is_some();
        if !self.survivors(volume).any(is_as_new) {
            self.violate("copies", format!("{cause} has destroyed the newest copy of {volume}"));
        }
    }

    fn survivors(&self, volume: &str) -> impl Iterator<Item = &Writes> {
        let volumes = self.hosts.iter().flat_map(|host| &host.volumes);
        let volumes = volumes.filter(move |(name, _)| name.starts_with(volume));
        let replicas = self.hosts.iter().flat_map(|host| host.replicas.values());
        let saved = self.repository.iter().filter(move |it| is_named(&it.snapshot.series, volume));
        volumes
            .map(|(_, copy)| &copy.writes)
            .chain(replicas.filter_map(move |replica| replica.writes.get(volume)))
            .chain(saved.map(|saved| &saved.writes))
    }

    pub(super) fn check_protection(&mut self) {
        let Some(db) = self.state.service_named("db") else {
            // Without a service and without the data there is nothing to protect.
            if !self.hosts.iter().any(|host| host.volumes.contains_key("rows")) {
                self.expected.clear();
            }
            return;
        };
        let value = |label: &str| db.spec.labels.as_ref()?.get(label);
        if let Some(&label) =
            self.expected.iter().find(|it| value(it).is_none_or(|it| it == "none"))
        {
            let what = if label == BACKUP { "its backups" } else { "its standby" };
            self.violate("protection", format!("db has lost {what} without a message"));
        }
    }

    /// Whether one node has the claims of both services.
    pub(super) fn are_together(&self) -> bool {
        let mut claims = VOLUMES.iter().flat_map(|volume| self.state.volume_claims(volume));
        let home = self.home("rows").map(|host| host.to_string());
        self.state.service_named("side").is_some()
            && claims.all(|(_, node)| node.map(|node| &node.id) == home.as_ref())
    }

    pub(super) fn check_together(&mut self, were_together: bool) {
        if were_together && !self.are_together() {
            self.violate("together", "a takeover has left a volume of side behind".to_owned());
        }
    }
}
