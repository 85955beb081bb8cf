//! The `depends_on` and `links` of each stack's last deployment, for the scheduler.
use super::{Condition, RevisionContent};
use crate::{Record, RecordKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// By the stack's name. A stack without any has no record.
pub const DECLARED_CALLS: RecordKind<DeclaredCalls> = RecordKind::new("stack-calls");

/// The calls that are kept for one stack. With the longest names, they fit into one record.
const MAX_DECLARED_CALLS: usize = 2_000;

/// The services that each service depends on, by their full names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DeclaredCalls(pub BTreeMap<String, BTreeSet<String>>);

impl DeclaredCalls {
    /// The calls between the services of a revision. A client writes the content, so names outside
    /// the stack are left out: they would move other stacks' tasks.
    pub fn of(stack: &str, content: &RevisionContent) -> DeclaredCalls {
        let prefix = format!("{stack}_");
        let mut full_names = BTreeMap::new();
        for service in &content.services {
            if let Some(name) = &service.spec.name
                && name.starts_with(&prefix)
                && name.len() <= super::MAX_NAME
            {
                full_names.insert(&service.name, name);
            }
        }
        let pairs = content.services.iter().flat_map(|service| {
            // A service that has to end first is never called.
            let needs = service.needs.iter().filter(|need| need.condition != Condition::Completed);
            needs
                .filter_map(|need| full_names.get(&service.name).zip(full_names.get(&need.service)))
        });
        let mut calls = DeclaredCalls::default();
        for (caller, callee) in pairs.take(MAX_DECLARED_CALLS) {
            calls.0.entry((*caller).clone()).or_default().insert((*callee).clone());
        }
        calls
    }

    /// `None` for a record of another kind. Also for one that this version cannot read, since a
    /// preference must not stop the state from opening.
    pub(crate) fn of_record(record: &Record) -> Option<DeclaredCalls> {
        DECLARED_CALLS.key(&record.id)?;
        serde_json::from_slice(record.content.bytes()).ok()
    }

    /// Each caller with one of its callees.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().flat_map(|(caller, callees)| callees.iter().map(move |to| (caller, to)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        docker::ServiceSpec,
        stacks::{Prerequisite, RevisionService},
    };

    fn service(name: &str, full_name: &str, needs: &[(&str, Condition)]) -> RevisionService {
        let needs = needs.iter().map(|&(service, condition)| Prerequisite {
            service: service.to_owned(),
            condition,
            is_required: true,
            restarts: false,
        });
        RevisionService {
            name: name.to_owned(),
            spec: ServiceSpec { name: Some(full_name.to_owned()), ..ServiceSpec::default() },
            needs: needs.collect(),
            image_id: None,
        }
    }

    #[test]
    fn one_time_steps_and_other_stacks_are_no_callees() {
        let needs = [
            ("db", Condition::Healthy),
            ("migrate", Condition::Completed),
            ("foreign", Condition::Started),
            ("missing", Condition::Started),
        ];
        let services = vec![
            service("db", "shop_db", &[]),
            service("migrate", "shop_migrate", &[]),
            service("foreign", "bank_db", &[("db", Condition::Started)]),
            service("app", "shop_app", &needs),
        ];
        let content = RevisionContent { services, ..RevisionContent::default() };
        let calls = DeclaredCalls::of("shop", &content);
        assert_eq!(serde_json::json!(calls), serde_json::json!({"shop_app": ["shop_db"]}));
    }
}
