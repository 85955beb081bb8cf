//! Which images a plain `compose up` must not ship. A tag on the daemon outlives a rollback and a refused
//! deployment, so it does not prove that anybody wants its image.
//!
//! `compose build` therefore also names its image `STACK_SERVICE:after-N`, with the stack's last revision.
//! That name expires automatically when a later revision has the image, so no manager has to remove it.
use crate::{LiveService, Spec as _, reference::made_repository};
use shoal_model::stacks::{Revision, RevisionNumber, RevisionService};

const ORDER_PREFIX: &str = "after-";

/// The name by which a build asks the next deployment for its image.
pub fn order_name(stack: &str, service: &str, last: RevisionNumber) -> String {
    format!("{}:{ORDER_PREFIX}{last}", made_repository(stack, service))
}

/// What one service has run.
pub struct Releases<'a> {
    /// The stack's name.
    pub stack: &'a str,
    /// The service's name in the file.
    pub key: &'a str,
    /// All retained revisions, the oldest first.
    pub revisions: &'a [Revision],
    /// The service, if it exists.
    pub live: Option<&'a LiveService>,
}

/// What to do with the image that a service's build tag names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BuildVerdict {
    /// It is wanted.
    Ship,
    /// The service has had it, and has left it.
    Replaced,
    /// A command has built it, and then has not deployed it.
    NeverDeployed,
}

impl<'a> Releases<'a> {
    /// `name` is the image's [made name](crate::reference::made_name), and `tags` are its present names.
    pub fn judge_build(&self, name: &str, tags: &[&str]) -> BuildVerdict {
        let has_it = |revision: &Revision| {
            self.record(revision).is_some_and(|record| record.spec.image() == name)
        };
        // Shoal gives the made name to all that it builds or deploys, so another tool has built this.
        let is_foreign = !tags.contains(&name);
        let is_ordered = self.last_order(tags).is_some_and(|order| {
            let later =
                Vec::from_iter(self.revisions.iter().filter(|revision| revision.number > order));
            // An expired revision may have had it.
            let are_all_known = later
                .iter()
                .zip(order.0 + 1..)
                .all(|(revision, number)| revision.number.0 == number);
            are_all_known && !later.into_iter().any(has_it)
        });
        // After an interruption or `down`, the last revision still wants it.
        let is_current = self.last_record().is_some_and(|record| record.spec.image() == name)
            && !self.was_rolled_back_alone();
        let verdict = if is_foreign || is_ordered || is_current {
            BuildVerdict::Ship
        } else if self.revisions.iter().any(has_it) {
            BuildVerdict::Replaced
        } else {
            BuildVerdict::NeverDeployed
        };
        tracing::debug!(name, is_foreign, is_ordered, is_current, ?verdict, "judged a built image");
        verdict
    }

    /// The service's records in the revisions that a rollback has undone, unless it has that image again.
    pub fn rolled_back(&self) -> Vec<&'a RevisionService> {
        let is_undone = |revision: &&Revision| {
            self.revisions.iter().any(|later| {
                later.number > revision.number
                    && later.restores.is_some_and(|target| target < revision.number)
            })
        };
        let undone = self.revisions.iter().filter(is_undone);
        let mut records = Vec::from_iter(undone.filter_map(|revision| self.record(revision)));
        if let Some(last) = self.last_record() {
            if self.was_rolled_back_alone() {
                records.push(last);
            } else {
                records.retain(|record| {
                    record.spec.image() != last.spec.image() || record.image_id != last.image_id
                });
            }
        }
        records
    }

    /// What the newest revision with this service says about it.
    pub fn last_record(&self) -> Option<&'a RevisionService> {
        self.revisions.iter().rev().find_map(|revision| self.record(revision))
    }

    /// Whether `service rollback` or a failed update has undone the last revision, which records neither.
    fn was_rolled_back_alone(&self) -> bool {
        let Some(live) = self.live else { return false };
        let is_complete = self.revisions.last().is_some_and(|last| last.outcome.is_complete());
        // A later update, such as a change of replicas, clears the mark of a rollback.
        let has_other_build =
            live.spec.image().starts_with(&format!("{}:", made_repository(self.stack, self.key)))
                && self.last_record().is_some_and(|last| last.spec.image() != live.spec.image());
        live.is_rolled_back || is_complete && has_other_build
    }

    fn record<'r>(&self, revision: &'r Revision) -> Option<&'r RevisionService> {
        revision.content.services.iter().find(|record| record.name == self.key)
    }

    /// A number beyond the history belongs to an earlier stack of this name.
    fn last_order(&self, tags: &[&str]) -> Option<RevisionNumber> {
        let prefix = format!("{}:{ORDER_PREFIX}", made_repository(self.stack, self.key));
        let last = self.revisions.last().map_or(0, |last| last.number.0);
        let numbers = tags.iter().filter_map(|tag| tag.strip_prefix(&prefix)?.parse().ok());
        numbers.filter(|number| *number <= last).max().map(RevisionNumber)
    }
}

#[cfg(test)]
mod tests {
    use super::{BuildVerdict::*, *};
    use shoal_model::{
        docker::ServiceSpec,
        stacks::{Outcome, RevisionContent},
    };

    const GOOD: &str = "shop_web:good";
    const BAD: &str = "shop_web:bad";

    fn spec(image: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.container_mut().image = Some(image.to_owned());
        spec
    }

    fn history(images: &[&str]) -> Vec<Revision> {
        let revisions = images.iter().zip(1..).map(|(image, number)| {
            let service = RevisionService {
                name: "web".into(),
                spec: spec(image),
                ..RevisionService::default()
            };
            let content = RevisionContent { services: vec![service], ..RevisionContent::default() };
            Revision {
                number: RevisionNumber(number),
                outcome: Outcome::Succeeded,
                content,
                ..Revision::default()
            }
        });
        revisions.collect()
    }

    fn running(image: &str) -> LiveService {
        LiveService { spec: spec(image), ..LiveService::default() }
    }

    fn of<'a>(revisions: &'a [Revision], live: Option<&'a LiveService>) -> Releases<'a> {
        Releases { stack: "shop", key: "web", revisions, live }
    }

    #[test]
    fn a_rolled_back_build_is_shipped_only_after_another_build() {
        let revisions = history(&[GOOD, BAD, GOOD]);
        for live in [Some(&running(GOOD)), None] {
            let releases = of(&revisions, live);
            assert_eq!(releases.judge_build(BAD, &[BAD]), Replaced);
            assert_eq!(releases.judge_build(BAD, &[BAD, "shop_web:after-1"]), Replaced);
            assert_eq!(
                releases.judge_build(BAD, &[BAD, "shop_web:after-1", "shop_web:after-3"]),
                Ship
            );
        }
        let expired = of(&revisions[2..], None);
        assert_ne!(expired.judge_build(BAD, &[BAD, "shop_web:after-1"]), Ship);
    }

    #[test]
    fn a_refused_build_is_not_shipped_but_an_ordered_or_foreign_one_is() {
        let revisions = history(&[GOOD, GOOD]);
        let live = running(GOOD);
        let releases = of(&revisions, Some(&live));
        assert_eq!(releases.judge_build(BAD, &[BAD, "shop-web:latest"]), NeverDeployed);
        assert_eq!(
            releases.judge_build(BAD, &[BAD, &order_name("shop", "web", RevisionNumber(1))]),
            Ship
        );
        assert_eq!(releases.judge_build(BAD, &["shop-web:latest"]), Ship);
    }

    #[test]
    fn an_interrupted_release_continues_unless_its_service_was_rolled_back() {
        let mut revisions = history(&[GOOD, BAD]);
        let mut live = running(GOOD);
        assert_eq!(of(&revisions, Some(&live)).judge_build(BAD, &[BAD]), Replaced);
        assert_eq!(of(&revisions, None).judge_build(BAD, &[BAD]), Ship, "after `down`");
        revisions[1].outcome = Outcome::Interrupted;
        assert_eq!(of(&revisions, Some(&live)).judge_build(BAD, &[BAD]), Ship);
        live.is_rolled_back = true;
        assert_eq!(of(&revisions, Some(&live)).judge_build(BAD, &[BAD]), Replaced);
    }

    #[test]
    fn an_image_counts_as_rolled_back_until_it_is_deployed_again() {
        let mut revisions = history(&["web@1", "web@2", "web@1", "web@2"]);
        revisions[2].restores = Some(RevisionNumber(1));
        let undone = |count: usize| {
            let records = of(&revisions[..count], None).rolled_back();
            Vec::from_iter(records.into_iter().map(|record| record.spec.image()))
        };
        assert_eq!([undone(2), undone(3), undone(4)], [vec![], vec!["web@2"], vec![]]);
    }
}
