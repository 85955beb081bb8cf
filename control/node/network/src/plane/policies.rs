//! What the node's tasks may reach outside the cluster, and what watched services have done.
use super::{Plane, inspection::now, requests::cgroup_of};
use crate::{
    exits::ExitStatus,
    inspect::{OutsideNames, observation},
    policies::PolicyTables,
};
use anyhow::{Context as _, Result};
use shoal_lb::{AnswerKey, AnswerMaps, AnsweredName, EgressTable, EndedFlow, id};
use shoal_links::{Connected, Transport};
use shoal_model::{AssignedTask, is_guest};
use shoal_policy::{Observation, SeenCaller};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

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

    /// The exits of the services that have tasks on this node.
    pub fn exits(&self) -> Vec<ExitStatus> {
        self.core.read().exit_tables().statuses
    }

    /// Puts the policies and exits in force. Closes the connections whose exit has changed, since one that
    /// only waits for data would never notice.
    pub(super) fn enforce_egress(&self, table: &EgressTable) -> Result<()> {
        let mut table = Cow::Borrowed(table);
        if table.exits.tasks.values().any(Option::is_some) {
            let cgroup = cgroup_of(self.net_status().pid).context("the cgroup of shoal net")?;
            let exits = table.to_mut().exits.tasks.values_mut().flatten();
            exits.for_each(|exit| exit.name_server_cgroup = cgroup);
        }
        let ended = BTreeSet::from_iter(self.with_lb(|lb| lb.enforce_destinations(&table))?);
        if ended.is_empty() {
            return Ok(());
        }
        let local = self.core.read().local.clone();
        for (task, endpoint) in &local {
            let task = id(task);
            let has_ended = |socket: &Connected| {
                let flow = EndedFlow { task, local: socket.local, peer: socket.peer };
                socket.transport == Transport::Tcp && ended.contains(&flow)
            };
            if ended.iter().any(|flow| flow.task == task) {
                super::unresponsive::close_in(&endpoint.netns, "whose exit has changed", has_ended);
            }
        }
        Ok(())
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
