//! What the node's tasks may reach outside the cluster, and what watched services have done.
use super::{Plane, inspection::now};
use crate::{
    inspect::{OutsideNames, observation},
    policies::PolicyTables,
};
use anyhow::Result;
use shoal_lb::{AnswerKey, AnswerMaps, AnsweredName, id};
use shoal_model::{AssignedTask, is_guest};
use shoal_policy::{Observation, SeenCaller};
use std::collections::BTreeMap;

impl Plane {
    /// Sets the policies of the tasks' services. Call it before a task is attached.
    pub fn set_task_policies(&self, tasks: &[AssignedTask]) {
        self.core.change(|state| state.handle_task_policies(tasks));
    }

    /// Sets the lists for the ports that tasks publish on this node alone. Call it before
    /// [`Plane::set_table`].
    pub fn set_task_clients(&self, tasks: &[AssignedTask]) {
        self.core.change(|state| state.handle_task_clients(tasks));
    }

    /// What this node has seen of a service, by its id. Blocks while it reads the maps.
    pub fn observation(&self, service: &str, hostname: &str) -> Result<Observation> {
        let Some(seen) = self.with_lb(|lb| lb.seen(id(service)))? else {
            return Ok(self.open_callers(service, hostname, Observation::default()));
        };
        let mut answers = self.answers()?;
        answers.retain(|key, _| key.service == id(service));
        let table = self.core.read().table_with_unlisted();
        let named = table.services.iter().filter(|one| !one.is_container() || is_guest(&one.id));
        let callers = named.map(|one| (id(&one.id), one.name.as_str())).collect();
        Ok(self.open_callers(service, hostname, observation(&seen, &answers, &callers, now())))
    }

    /// Adds this node's callers with open connections. The programs see only how a connection begins, and
    /// a database's clients keep theirs for days.
    fn open_callers(&self, service: &str, hostname: &str, mut seen: Observation) -> Observation {
        let table = self.core.read().table.clone();
        let watched = table.services.get(service).filter(|own| own.options.watches_callers);
        let Some(watched) = watched else { return seen };
        let resolver = shoal_decisions::traffic::Resolver::new(&table);
        let open = self.connections(hostname).into_iter();
        for row in open.filter(|row| row.service == watched.name && !row.outside) {
            let caller = resolver.named(&row.caller);
            // Its connections are those of clients outside.
            if !caller.is_some_and(|caller| caller.is_proxy()) {
                let (hash, name) = caller.map(|one| (id(&one.id), one.name.clone())).unzip();
                seen.callers.insert(SeenCaller { id: hash.unwrap_or(0), name, port: row.port });
            }
        }
        seen
    }

    /// What the name servers have told the services with a policy.
    pub(super) fn answers(&self) -> Result<BTreeMap<AnswerKey, AnsweredName>> {
        Ok(AnswerMaps::open(&self.lb_config.bpf_root)?.answers()?)
    }

    pub(super) fn outside_names(&self) -> OutsideNames {
        let services = self.core.read().policies.by_name();
        OutsideNames::new(services, &self.lb_config.bpf_root)
    }

    pub(super) fn report_closed_prefixes(&self, tables: &PolicyTables) {
        let services = tables.cut_short.join(", ");
        if services.is_empty() {
            self.errors.clear("prefixes");
        } else if self.errors.is_new("prefixes", &services) {
            tracing::error!(
                services,
                "this node has no room for all allowed prefixes; some stay closed"
            );
        }
    }
}
